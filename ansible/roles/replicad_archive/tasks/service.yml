---
- name: Install what a virtual environment needs
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: install_system
  vars:
    replicad_system_packages: [python3-venv, python3-packaging, ca-certificates]

- name: Create the user
  ansible.builtin.user:
    name: replicad-archive
    system: true
    home: /nonexistent
    create_home: false
    shell: /usr/sbin/nologin

- name: Create the directory of the settings
  ansible.builtin.file:
    path: "{{ replicad_archive_dir }}"
    state: directory
    mode: "0755"

- name: Create the directory of the archive
  ansible.builtin.file:
    path: "{{ replicad_archive_target }}"
    state: directory
    owner: replicad-archive
    group: replicad-archive
    mode: "0750"
  when: not replicad_archive_is_bucket

- name: Copy the list of libraries, and the CA's certificate
  ansible.builtin.copy:
    src: "{{ replicad_archive_file }}"
    dest: "{{ replicad_archive_dir }}/"
    mode: "0644"
  loop: [requirements.txt, "{{ replicad_fleet_dir }}/ca.crt"]
  loop_control:
    loop_var: replicad_archive_file

- name: Install the libraries
  ansible.builtin.pip:
    requirements: "{{ replicad_archive_dir }}/requirements.txt"
    virtualenv: "{{ replicad_archive_venv }}"
    virtualenv_command: /usr/bin/python3 -m venv --system-site-packages
    extra_args: "--require-hashes --only-binary :all: {{ replicad_archive_pip_args }}"
    umask: "0022"
  register: replicad_archive_libraries

- name: Install the command
  ansible.builtin.copy:
    content: |
      #!/bin/sh
      exec {{ replicad_archive_venv }}/bin/python -I -m replicad.archive "$@"
    dest: /usr/local/bin/replicad-archive
    mode: "0755"

- name: Write the settings
  ansible.builtin.template:
    src: environment.j2
    dest: "{{ replicad_archive_dir }}/environment"
    mode: "0600"
  diff: false
  register: replicad_archive_settings

- name: Write the unit
  ansible.builtin.template:
    src: replicad-archive.service.j2
    dest: /etc/systemd/system/replicad-archive.service
    mode: "0644"
  register: replicad_archive_unit

- name: Write the timer that verifies the archive
  ansible.builtin.template:
    src: "{{ replicad_archive_file | basename }}.j2"
    dest: "{{ replicad_archive_file }}"
    mode: "0644"
  loop:
    - "{{ replicad_archive_dir }}/verify.sh"
    - /etc/systemd/system/replicad-archive-verify.service
    - /etc/systemd/system/replicad-archive-verify.timer
  loop_control:
    loop_var: replicad_archive_file

# Exit code 6: it exists, and has moved.
- name: Add the consumer
  replicad.cluster.cli:
    arguments: [consumers, add, "{{ replicad_archive_consumer }}", --from, start, --owner, archiver]
    addresses: "{{ replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    success_codes: [0, 6]
  delegate_to: "{{ inventory_hostname if replicad_archive_is_node else replicad_peers[0].host }}"
  changed_when: replicad_archive_unit is changed

# The service is ready when the cluster and the target have accepted it.
- name: Start or restart the archiver
  ansible.builtin.systemd_service:
    name: replicad-archive.service
    daemon_reload: true
    enabled: true
    state: >-
      {{ 'restarted' if [replicad_archive_libraries, replicad_archive_settings, replicad_archive_unit] | select('changed')
         else 'started' }}

- name: Start the timer
  ansible.builtin.systemd_service:
    name: replicad-archive-verify.timer
    enabled: true
    state: started
