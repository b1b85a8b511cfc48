---
# Back up the log to a file on the controller while the cluster stays online. By default, the backup is taken from the
# worker with the most records. To choose a node, pass -e node=node-2.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: backup

- name: Choose the node to back up
  # Without a reachable node, this play must fail, so it needs a host that --limit has not excluded.
  hosts: "{{ groups['replicad_reachable'] | default([]) | sort | first | default('all:localhost') }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Choose the node
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: backup_check

- name: Back up the log of the chosen node
  hosts: "{{ hostvars['localhost'].replicad_backup_host | default('none') }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Back up the log
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: backup

- name: Show the summary
  ansible.builtin.import_playbook: parts/summary.yml
