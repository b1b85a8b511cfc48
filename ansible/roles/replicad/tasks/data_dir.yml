---
# A node that starts with an old log in another directory could vote and lose records.
- name: Read the current configuration
  ansible.builtin.slurp:
    src: "{{ replicad_config_file }}"
  register: replicad_data_dir_config
  failed_when: false
  check_mode: false

- name: Store the current data directory
  ansible.builtin.set_fact:
    replicad_data_dir_present: >-
      {{ (replicad_data_dir_config.content | default('') | b64decode | regex_findall('(?m)^data_dir: *(\S+)') + [replicad_data_dir])
         | first }}

- name: Look for a log
  ansible.builtin.stat:
    path: "{{ replicad_data_dir_present }}/log.db"
    get_checksum: false
  register: replicad_data_dir_log

- name: Check that the log does not stay in another directory
  ansible.builtin.assert:
    that: not replicad_data_dir_log.stat.exists or replicad_data_dir_present | normpath == replicad_data_dir | normpath
    quiet: true
    fail_msg: >-
      Nothing was changed on {{ inventory_hostname }}: its log is in {{ replicad_data_dir_present }}, but
      replicad_data_dir is {{ replicad_data_dir }}. To move it, stop replicad.service on that host, move the
      directory, and run replicad.cluster.deploy --limit {{ inventory_hostname }}

# The unit's sandbox allows writes only to /var/lib/replicad.
- name: Create the data directory
  ansible.builtin.file:
    path: "{{ replicad_data_dir }}"
    state: directory
    owner: replicad
    group: replicad
    mode: "0700"
  when: replicad_data_dir != '/var/lib/replicad'

- name: Create the drop-in directory
  ansible.builtin.file:
    path: /etc/systemd/system/replicad.service.d
    state: directory
    owner: root
    group: root
    mode: "0755"
  when: replicad_data_dir != '/var/lib/replicad'

- name: Allow the daemon to write to the data directory
  ansible.builtin.copy:
    content: |
      # Written by Ansible. Changes are overwritten by the next run.
      [Unit]
      RequiresMountsFor={{ replicad_data_dir }}
      [Service]
      ReadWritePaths={{ replicad_data_dir }}
    dest: /etc/systemd/system/replicad.service.d/ansible-data-dir.conf
    owner: root
    group: root
    mode: "0644"
  when: replicad_data_dir != '/var/lib/replicad'

- name: Remove the drop-in of another data directory
  ansible.builtin.file:
    path: /etc/systemd/system/replicad.service.d/ansible-data-dir.conf
    state: absent
  when: replicad_data_dir == '/var/lib/replicad'
