---
- name: Reload the configuration
  replicad.cluster.reload:
    files:
      - "{{ replicad_config_file }}"
      - "{{ replicad_tokens_file }}"
  register: replicad_reload
  when: not (replicad_lacks_packages or replicad_started | default(false))

- name: Restart the node if a change requires it
  ansible.builtin.include_tasks: "{{ replicad_apply_step }}.yml"
  loop: "{{ ([] if replicad_restart_needed | default(false) else ['status', 'switchover']) + ['restart'] }}"
  loop_control:
    loop_var: replicad_apply_step
  when: replicad_reload.restart | default(false)
  vars:
    replicad_status_optional: true # the change may be a new address
