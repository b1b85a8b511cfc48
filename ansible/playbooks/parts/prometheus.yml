---
# Write the Prometheus files. Requires a later summary.yml.
- name: Write the Prometheus files
  hosts: "{{ 'replicad_scrapers' if 'replicad_scrapers' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    - name: Update the Prometheus configuration
      ansible.builtin.include_tasks: tasks/update.yml
      vars:
        _replicad_update_name: Prometheus configuration
        _replicad_update_role: replicad.cluster.replicad_prometheus
