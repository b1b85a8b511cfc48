---
# Write a line to each updated host's journal, and wait for it in the log. Requires a later summary.yml.
- name: Check that the journals arrive
  hosts: "{{ ['replicad_reachable', '_replicad_senders'] | select('in', groups) if '_replicad_senders' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    - name: Send a test line from each host
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: check_journals
