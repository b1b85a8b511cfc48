---
# deploy.yml runs the first three steps on all hosts before the first node is started.
- name: Run each step
  ansible.builtin.include_tasks: "{{ replicad_step }}.yml"
  loop: >-
    {{ ([] if replicad_in_this_run | default(false) else ['preflight', 'install', 'keys'])
       + ['tls', 'tokens', 'config', 'firewall', 'service', 'apply', 'wait_ready'] }}
  loop_control:
    loop_var: replicad_step
