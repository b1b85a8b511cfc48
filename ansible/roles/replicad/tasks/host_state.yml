---
# Set replicad_host_state, the state of the unit and of the disk for status.yml. It stays undefined for an unreachable
# host.
- name: Read the state of the unit
  ansible.builtin.systemd_service:
    name: replicad.service
  register: replicad_host_unit
  check_mode: true # only read the state

- name: Read the free disk space
  ansible.builtin.command:
    argv: [df, --output=pcent, "{{ replicad_data_dir }}"]
  register: replicad_host_disk
  changed_when: false
  check_mode: false
  failed_when: false # there is no data directory without a node

- name: Store the state of the host
  ansible.builtin.set_fact:
    replicad_host_state: >-
      {{ {'unit': replicad_host_unit.status.ActiveState, 'status_text': replicad_host_unit.status.StatusText | default('')}
         | combine({'free': 100 - (replicad_host_disk.stdout_lines[-1] | trim | regex_replace('%', '') | int)}
                   if replicad_host_disk.rc == 0 else {}) }}
