---
- name: Read the status and the log of the node
  ansible.builtin.command:
    argv:
      - sh
      - -c
      - >-
        systemctl show --property=ActiveState,StatusText replicad.service;
        journalctl --unit=replicad.service --lines=10 --output=cat --quiet
  register: replicad_diagnostics
  changed_when: false
  failed_when: false

- name: Fail with the status and the log
  ansible.builtin.include_tasks: fail_with_firewall_hint.yml
  vars:
    replicad_failure_message: |-
      {{ replicad_node }} is not ready: {{ ansible_failed_result.msg | default('the unit is not active in time') }}.
      Its status and the end of its log:
      {{ replicad_diagnostics.stdout }}
