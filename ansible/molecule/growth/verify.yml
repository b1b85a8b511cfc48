---
- name: Remove the cluster
  hosts: lab
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Decommission it
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: decommission
        fleet: five
        playbook_arguments: [--extra-vars=replicad_decommission_confirm=replicad replicad_decommission_purge=replicad]
        expected_texts: [These hosts were unreachable, --limit down]

    - name: Check that nothing keeps running, and that no token or rule is left # noqa: command-instead-of-module
      ansible.builtin.shell: |
        systemctl list-units --no-legend --state=active,activating 'replicad*' 'systemd-journal-upload*'
        grep -rl rpcd_ /etc
        nft list tables
      register: leftovers
      failed_when: leftovers.stdout != ''
      changed_when: false
