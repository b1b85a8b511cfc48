---
# Wait until this host's node runs again and has caught up with the master.
- name: Wait until the unit is active
  ansible.builtin.systemd_service:
    name: replicad
  register: recovered_unit
  until: recovered_unit.status.ActiveState == 'active'
  retries: 60
  delay: 1

- name: Wait until the node has caught up with the master
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: wait_in_sync
  vars:
    replicad_had_master: true
