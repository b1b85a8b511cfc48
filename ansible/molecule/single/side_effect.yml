---
- name: Operate the host, lose it, recover and grow
  hosts: localhost
  gather_facts: false
  vars:
    lab_host: lost
  tasks:
    - name: Wait for the first timestamp
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        commands: replicad-cli status | grep 'by CN=Test TSA'
        eventually: true

    # This takes the same path as `upgrade`, which also checks for a majority and then restarts the node.
    - name: Rotate the signing key
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        commands: |
          date +%s.%3N >since
          ansible-playbook replicad.cluster.rotate_keys

    - name: Restart the node and post
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        commands: |
          {{ guide['Restart and upgrade'] }}
          replicad-cli post 'before the power failure'
          date +%s.%3N >until

    - name: Cut the power
      ansible.builtin.include_tasks: ../shared/tasks/power_off.yml

    # The node requests a timestamp when it starts, which saves waiting five minutes for the next one.
    - name: Boot the host
      ansible.builtin.include_tasks: ../shared/tasks/boot.yml

    - name: Verify the period in the log and in the archive
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        commands: "{{ guide['Verify'] }}"
        eventually: true

    - name: Lose the host
      ansible.builtin.include_tasks: ../shared/tasks/power_off.yml

    - name: Recover on a new host
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        commands: |
          sed -i 's/{{ hostvars['lost'].ansible_host }}/{{ hostvars['node-1'].ansible_host }}/' hosts.yml env
          {{ guide['Recover from losing the host'] }} -e replicad_restore_confirm=example

    - name: Grow to three nodes
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        commands: |
          sed -i 's/# node-/node-/' hosts.yml
          {{ guide['Grow to three nodes'] }}
          echo REPLICAD_ADDRESS+=,{{ hostvars['node-2'].ansible_host }}:50052,{{ hostvars['node-3'].ansible_host }}:50052 >>env
