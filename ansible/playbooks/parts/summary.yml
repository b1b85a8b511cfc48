---
# Every playbook ends with this one. roles/replicad/tasks/summary.yml describes the variables.
- name: Show the summary
  # The first host reads the cluster status, so the nodes come first. A removed node may have lost its access.
  hosts: >-
    {{ (groups['replicad_reachable'] | default([]) | reject('eq', worker | default(''))
        + hostvars | default({}) | dict2items | selectattr('value.replicad_host', 'defined') | map(attribute='key')) or 'all' }}
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Show the summary
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: summary
