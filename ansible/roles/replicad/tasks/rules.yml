---
- name: Set up the rules
  ansible.builtin.include_tasks: rules_on.yml
  when: _replicad_runs_rules

- name: Remove the rules
  when: replicad_host.has_rules and not _replicad_runs_rules
  block:
    - name: Remove the timer and its settings
      ansible.builtin.include_tasks: rules_off.yml

    # Its lag would be reported as a problem. Exit code 5 means that it does not exist.
    - name: Remove the runner's consumer
      replicad.cluster.cli:
        arguments: [consumers, remove, rules]
        addresses: "{{ _replicad_addresses }}"
        token: "{{ replicad_operator_token }}"
        success_codes: [0, 5]
      when: replicad_rules is falsy
