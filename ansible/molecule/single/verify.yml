---
- name: Check that the cluster no longer depends on its first host
  hosts: localhost
  gather_facts: false
  vars:
    lab_host: node-1
  tasks:
    - name: Check the status, and make node-1 the master so that losing it forces an election
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        commands: |
          replicad-cli status | grep 'one more node may fail'
          replicad-cli switchover --to node-1
          date +%s.%3N >until

    - name: Cut the power
      ansible.builtin.include_tasks: ../shared/tasks/power_off.yml

    - name: Post, and read the old and new records directly and through a gateway
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        commands: |
          replicad-cli post --timeout 60s 'without node-1'
          replicad-cli list >listed
          curl --fail --silent --show-error --cacert "$REPLICAD_CA" --oauth2-bearer "$AUTH_TOKEN" \
            https://{{ hostvars['node-2'].ansible_host }}:8443/v1/records >served
          for text in 'hello, log' 'before the power failure' 'without node-1'; do
            grep "$text" listed
            grep "$text" served
          done

    # The period now includes the restore, so it verifies only if the restore took less than the accepted gap.
    - name: Verify the whole period, which requires the remaining hosts to timestamp and archive the log
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        commands: "{{ guide['Verify'] }}"
        eventually: true
