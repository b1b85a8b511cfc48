---
- name: Create the configuration directory
  ansible.builtin.file:
    path: "{{ _replicad_archive_dir }}"
    state: directory
    mode: "0755"

- name: Create the archive directory
  ansible.builtin.file:
    path: "{{ replicad_archive_target }}"
    state: directory
    owner: replicad-archive
    group: replicad-archive
    mode: "0750"
  when: not _replicad_archive_is_bucket

- name: Copy the CA certificate
  ansible.builtin.copy:
    src: "{{ replicad_fleet_dir }}/ca.crt"
    dest: "{{ _replicad_archive_dir }}/"
    mode: "0644"

- name: Copy the policies that the weekly check needs for earlier histories
  ansible.builtin.copy:
    src: "{{ replicad_archive_file }}"
    dest: "{{ _replicad_archive_dir }}/policies/"
    mode: "0644"
    directory_mode: "0755"
  loop: "{{ replicad_fleet_dir | replicad.cluster.former_policies }}"
  loop_control:
    loop_var: replicad_archive_file

- name: Write the settings
  ansible.builtin.template:
    src: environment.j2
    dest: "{{ _replicad_archive_dir }}/environment"
    mode: "0600"
  diff: false
  register: replicad_archive_settings

- name: Create the drop-in directories
  ansible.builtin.file:
    path: "{{ replicad_archive_file | dirname }}"
    state: directory
    mode: "0755"
  loop: "{{ _replicad_archive_drop_ins | list }}"
  loop_control:
    loop_var: replicad_archive_file

- name: Write the drop-ins
  ansible.builtin.copy:
    content: "# Written by Ansible. Changes are overwritten by the next run.\n{{ _replicad_archive_drop_ins[replicad_archive_file] }}"
    dest: "{{ replicad_archive_file }}"
    mode: "0644"
  loop: "{{ _replicad_archive_drop_ins | list }}"
  loop_control:
    loop_var: replicad_archive_file
  register: replicad_archive_units

# Exit code 6 means that the consumer already exists and its position has moved.
- name: Add the consumer
  replicad.cluster.cli:
    arguments: [consumers, add, "{{ replicad_archive_consumer }}", --from, start, --owner, archiver]
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    success_codes: [0, 6]
  delegate_to: "{{ _replicad_archive_admin_host }}"
  changed_when: replicad_archive_settings is changed

- name: Let the archiver continue after a loss
  ansible.builtin.include_tasks: resume.yml
  when: _replicad_archive_follows_loss

- name: Start or restart the archiver, and check that it works
  replicad.cluster.archiver:
    restart: "{{ replicad_archive_settings is changed or replicad_archive_units is changed or _replicad_has_new_history | default(false) }}"

- name: Start the timer
  ansible.builtin.systemd_service:
    name: replicad-archive-verify.timer
    enabled: true
    state: started

# The check first archives a file that the new policy verifies. It can take hours, and has its own alert.
- name: Start verifying the archive after a recovery
  ansible.builtin.systemd_service:
    name: replicad-archive-verify.service
    state: restarted
    no_block: true
  when: _replicad_has_new_history is defined

# An unreachable repository must not stop a restore. The alert or the receiver reports what is then missing.
- name: Install the packages that monitor the verification
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: install_system
    apply:
      ignore_errors: true
  vars:
    replicad_system_packages: >-
      {{ (['prometheus-node-exporter', 'dbus'] if replicad_archive_exporter | bool else [])
         + (['ca-certificates'] if replicad_archive_heartbeat_url is match('https') else []) }}
  when: replicad_system_packages != []
