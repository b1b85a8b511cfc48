---
# Show the warnings and failures that the other parts have collected.
- name: Report what is left to do
  hosts: >-
    {{ hostvars | default({}) | dict2items | selectattr('value.replicad_host', 'defined') | map(attribute='key') or 'all' }}
  any_errors_fatal: true
  gather_facts: false
  vars:
    _replicad_all_warnings: >-
      {{ groups['all'] | map('extract', hostvars) | map(attribute='_replicad_warnings', default=[]) | flatten | unique }}
    _replicad_all_failures: >-
      {{ groups['all'] | map('extract', hostvars) | map(attribute='_replicad_failures', default=[]) | flatten | unique }}
  tasks:
    - name: Show what needs attention
      ansible.builtin.debug:
        msg: "{{ _replicad_all_warnings | map('regex_replace', '^', 'WARNING - ') }}"
      run_once: true
      when: _replicad_all_warnings != []

    - name: Check that everything was updated
      ansible.builtin.fail:
        msg: |-
          {% for failure in _replicad_all_failures %}
          {{ failure }}
          {% endfor %}
          This does not affect the nodes. Fix the problem, then run the same playbook again
      run_once: true
      when: _replicad_all_failures != []
