---
- name: Run check mode on a running cluster
  hosts: localhost
  gather_facts: false
  tasks:
    - name: Deploy in check mode
      ansible.builtin.include_tasks: ../shared/tasks/deploy_in_check_mode.yml

    - name: Check that no change is reported
      ansible.builtin.assert:
        that:
          - deploy_check.stdout is not search('changed=[1-9]')
          - deploy_check.stdout is search('changed=0')
          - deploy_check.stdout is not search('(?m)^(---|\\+\\+\\+) ')
        fail_msg: "{{ deploy_check.stdout }}"
        quiet: true

- name: Check that invalid variables are rejected
  hosts: log-2
  gather_facts: false
  tasks:
    - name: Deploy with an invalid certificate lifetime, and with a host without a role
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments:
          - --extra-vars=replicad_tls_days=-1
          - "--inventory={{ lookup('ansible.builtin.env', 'MOLECULE_SCENARIO_DIRECTORY') }}/fleets/ungrouped.yml"
        playbook_fails: true

    - name: Check that both are reported
      ansible.builtin.assert:
        that:
          - "'replicad_tls_days (-1) is invalid' in played.words"
          - "'log-9 is in the replicad group but not in replicad_master' in played.words"
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Deploy with another data directory
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--extra-vars=replicad_data_dir=/srv/replicad]
        playbook_fails: true

    - name: Check that the run was rejected without a change
      ansible.builtin.assert:
        that:
          - "'its log is in /var/lib/replicad, but replicad_data_dir is /srv/replicad' in played.words"
          - played.changes | max == 0
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Deploy without the fleet directory
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: ["--extra-vars=replicad_fleet_dir={{ lab_dir }}/another-fleet"]
        playbook_fails: true

    - name: Check that no new CA was created
      ansible.builtin.assert:
        that:
          - "'is not its fleet directory' in played.words"
          - played.changes | max == 0
        fail_msg: "{{ played.text }}"
        quiet: true

- name: Start a client
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

- name: Kill a worker's process
  hosts: log-3
  gather_facts: false
  tasks:
    - name: Read the process ID
      ansible.builtin.systemd_service:
        name: replicad
      register: killed

    - name: Kill it
      ansible.builtin.command: kill -9 {{ killed.status.MainPID }}
      changed_when: true

    - name: Wait until systemd has started a new process
      ansible.builtin.systemd_service:
        name: replicad
      register: started
      until: started.status.MainPID not in ['0', killed.status.MainPID]
      retries: 30
      delay: 1

    - name: Wait until the node has caught up
      ansible.builtin.include_tasks: ../shared/tasks/wait_recovered.yml

- name: Wait for a slow node
  hosts: log-3
  gather_facts: false
  tasks:
    - name: Schedule the node to resume
      ansible.builtin.command: systemd-run --on-active=6 --timer-property=AccuracySec=100ms systemctl kill --signal=CONT replicad
      changed_when: true

    - name: Pause the node
      ansible.builtin.command: systemctl kill --signal=STOP replicad
      changed_when: true

    - name: Wait until the paused node responds
      replicad.cluster.cluster_info:
        addresses: ["{{ ansible_host }}:50052"]
        token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}"
        wait_for: master

    - name: Wait until the node has caught up
      ansible.builtin.include_tasks: ../shared/tasks/wait_recovered.yml

# Take the snapshot early, so that the peers observe this node running past it before the rollback.
- name: Take a snapshot of a worker's data directory
  hosts: log-2
  gather_facts: false
  tasks:
    - name: Copy the directory while the node is paused
      ansible.builtin.command: "{{ item }}"
      changed_when: true
      loop:
        - systemctl kill --signal=STOP replicad
        - cp --archive /var/lib/replicad /var/lib/replicad.snapshot
        - systemctl kill --signal=CONT replicad

    - name: Wait until the node has caught up
      ansible.builtin.include_tasks: ../shared/tasks/wait_recovered.yml

- name: Cut power to the master's host
  hosts: log-1
  gather_facts: false
  vars:
    shop_token: rpcd_the_token_of_the_shop_in_this_scenario
  tasks:
    - name: Cut the power
      ansible.builtin.include_tasks: ../shared/tasks/power_off.yml

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

    - name: Run status
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: status
        playbook_fails: true

    - name: Check that the failed host is named and the node with the highest priority was elected
      ansible.builtin.assert:
        that:
          - "'log-1: the host is unreachable over SSH and the node is not responding' in played.words"
          - "'UNREACHABLE' not in played.words and 'Traceback' not in played.words"
          - played.text | regex_findall('\\[ERROR\\]') | length <= 1 # the list of problems at the end
          - played.words is search('log-3 +master +open') and played.words is search('log-2 +worker +following')
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Add a token
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: tokens
        playbook_arguments:
          - "--extra-vars={{ {'replicad_tokens': [{'name': 'shop', 'roles': ['writer'], 'token': shop_token}]} | to_json }}"
        playbook_fails: true

    - name: Check that only the failed host is named
      ansible.builtin.assert:
        that:
          - "'reject new ones: log-1: unreachable over SSH All other nodes are up to date' in played.words"
          - played.changes == [0, 1, 1]
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Check that the other nodes accept the token
      replicad.cluster.cli:
        arguments: [post, with the new token]
        addresses: ["{{ hostvars['log-3'].ansible_host }}:50052"]
        token: "{{ shop_token }}"
      delegate_to: log-3

    - name: Boot the host
      ansible.builtin.include_tasks: ../shared/tasks/boot.yml

    - name: Wait until the node has caught up
      ansible.builtin.include_tasks: ../shared/tasks/wait_recovered.yml

    - name: Revoke the token
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: tokens

    - name: Check that every node rejects it
      replicad.cluster.cli:
        arguments: [post, with the revoked token]
        addresses: ["{{ item }}"]
        token: "{{ shop_token }}"
        success_codes: [4]
      loop: "{{ load_addresses }}"

- name: Reboot hosts one at a time
  hosts: log-3:replicad_master
  serial: 1
  gather_facts: false
  tasks:
    - name: Reboot
      ansible.builtin.include_tasks: ../shared/tasks/reboot.yml

    - name: Wait until the node has caught up
      ansible.builtin.include_tasks: ../shared/tasks/wait_recovered.yml

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

- name: Roll the worker's data directory back
  hosts: log-2
  gather_facts: false
  tasks:
    - name: Stop the node
      ansible.builtin.systemd_service:
        name: replicad
        state: stopped

    - name: Delete its data
      ansible.builtin.file:
        path: /var/lib/replicad
        state: absent

    - name: Restore the snapshot
      ansible.builtin.command: mv /var/lib/replicad.snapshot /var/lib/replicad
      changed_when: true

    - name: Start the node
      ansible.builtin.systemd_service:
        name: replicad
        state: started

    - name: Wait until the node has caught up
      ansible.builtin.include_tasks: ../shared/tasks/wait_recovered.yml

# Posts can continue here only if the rolled-back node has recovered and counts toward the majority again.
- name: Lose the disk of the inventory's master
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Stop the node
      ansible.builtin.systemd_service:
        name: replicad
        state: stopped

    - name: Delete its data
      ansible.builtin.file:
        path: /var/lib/replicad
        state: absent

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

    - name: Deploy only this host
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--limit=log-1]

- name: Stop the client
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Check that every acknowledged post is in every log exactly once
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml
