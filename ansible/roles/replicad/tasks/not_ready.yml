---
- name: Read the status and the log of the node
  ansible.builtin.command:
    argv:
      - sh
      - -c
      - >-
        systemctl show --property=ActiveState,StatusText replicad.service;
        journalctl --unit=replicad.service --lines=10 --output=cat --quiet
  register: replicad_why
  changed_when: false
  failed_when: false

- name: Fail with the status and the log
  ansible.builtin.include_tasks: wait_failed.yml
  vars:
    replicad_reason: >-
      {{ replicad_level.objects | default([]) | replicad.cluster.why(replicad_node, replicad_votes.size)
         if replicad_level is defined and replicad_level is failed
         else ansible_failed_result.msg | default('the unit is not active in time') }}
    replicad_wait_failed: |-
      {{ replicad_node }} is not ready: {{ replicad_reason }}.
      Its status and the end of its log:
      {{ replicad_why.stdout }}
