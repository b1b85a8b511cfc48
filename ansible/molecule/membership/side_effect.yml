---
- name: Start a client
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

- name: Check that impossible changes are rejected
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Deploy with one node added and another omitted
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: deploy
        fleet: moved
        playbook_fails: true
        unchanged: true
        expected_texts:
          - "The cluster has the nodes log-1, log-2, log-3, but the inventory has log-1, log-3, log-4"

    - name: Remove the master of a cluster with manual failover
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: remove_worker
        fleet: first
        worker: log-1
        more: [--extra-vars=replicad_failover=manual]
        playbook_fails: true
        expected_texts:
          - "log-1 is the master"

- name: Remove a failed worker
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Cut the power
      ansible.builtin.include_tasks: ../shared/tasks/power_off.yml
      vars:
        lab_host: log-2

    - name: Remove it, and kill the run after its vote is removed
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: remove_worker
        fleet: first
        worker: log-2
        playbook_killed_at: Stop and disable the worker

    - name: Check that it is still listed as a non-voter
      ansible.builtin.include_tasks: tasks/nodes.yml
      vars:
        nodes: {log-1: true, log-2: false, log-3: true}

    - name: Remove it
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: remove_worker
        fleet: first
        worker: log-2
        expected_texts:
          - "is on log-1, log-3"
          - "Take it out of the inventory now"

    - name: Check that it is not listed
      ansible.builtin.include_tasks: tasks/nodes.yml
      vars:
        nodes: {log-1: true, log-3: true}

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

- name: Add a new host
  hosts: log-4
  gather_facts: false
  tasks:
    - name: Cut the connections to the other nodes
      ansible.builtin.command: ip route add blackhole {{ hostvars[item].ansible_host }}
      loop: [log-1, log-3]
      changed_when: true

    - name: Add it
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: deploy
        fleet: moved
        playbook_fails: true
        expected_texts:
          - "log-4 cannot reach a master at 198.18.70.11:50052, 198.18.70.13:50052"
          - "so it is not a voter yet"
          - THE CLUSTER IS LEFT WITH TWO VOTERS

    - name: Check that it is not a voter
      ansible.builtin.include_tasks: tasks/nodes.yml
      vars:
        nodes: {log-1: true, log-3: true, log-4: false}

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

    - name: Restore the connections to the other nodes
      ansible.builtin.command: ip route del blackhole {{ hostvars[item].ansible_host }}
      loop: [log-1, log-3]
      changed_when: true

    - name: Add it again
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: deploy
        fleet: moved
        expected_texts:
          - "is on log-1, log-3, log-4"

    - name: Check that it is a voter
      ansible.builtin.include_tasks: tasks/nodes.yml
      vars:
        nodes: {log-1: true, log-3: true, log-4: true}

- name: Bring back the removed worker
  hosts: log-2
  gather_facts: false
  tasks:
    - name: Boot the host
      ansible.builtin.include_tasks: ../shared/tasks/boot.yml

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

    - name: Check that the others do not list it
      ansible.builtin.include_tasks: tasks/nodes.yml
      vars:
        nodes: {log-1: true, log-3: true, log-4: true}

    - name: Deploy with an outdated inventory that still lists it
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: deploy
        fleet: four
        playbook_fails: true
        unchanged: true
        expected_texts: [log-2 was removed from the cluster]

    - name: Add the removed worker
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: deploy
        fleet: four
        more: [--extra-vars=replicad_reinstate=log-2]
        expected_texts:
          - "is on log-1, log-2, log-3, log-4"

- name: Kill a node's process
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Read the process ID
      ansible.builtin.systemd_service:
        name: replicad
      register: killed

    - name: Kill it
      ansible.builtin.command: kill -9 {{ killed.status.MainPID }}
      changed_when: true

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

    - name: Wait until the node has caught up
      ansible.builtin.include_tasks: ../shared/tasks/wait_recovered.yml

    - name: Check that all four nodes are voters
      ansible.builtin.include_tasks: tasks/nodes.yml
      vars:
        nodes: {log-1: true, log-2: true, log-3: true, log-4: true}

- name: Remove a running worker while the master is not the one in the inventory
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Move the master to another node
      replicad.cluster.cli:
        arguments: [switchover, --to, log-3]
        addresses: ["{{ ansible_host }}:50052"]
        ca: /etc/replicad/ca.crt
        token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}"

    - name: Remove it, and kill the run before the master is changed
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: remove_worker
        fleet: four
        worker: log-4
        playbook_killed_at: Write the configuration

    - name: Check that it is still a voter
      ansible.builtin.include_tasks: tasks/nodes.yml
      vars:
        nodes: {log-1: true, log-2: true, log-3: true, log-4: true}

    - name: Remove it
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: remove_worker
        fleet: four
        worker: log-4

    - name: Read the state of its unit
      ansible.builtin.systemd_service:
        name: replicad
      delegate_to: log-4
      register: left

    - name: Check that it is stopped and disabled
      ansible.builtin.assert:
        that: left.status.ActiveState == 'inactive' and left.status.UnitFileState == 'disabled'
        quiet: true

    - name: Check that no post failed and every acknowledged post is in every log exactly once
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml

    - name: Run deploy again
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: deploy
        fleet: first
        unchanged: true

- name: Replace the host that initialized the log
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

    - name: Remove it
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: remove_worker
        fleet: first
        worker: log-1
        expected_texts:
          - "is on log-2, log-3"

    - name: Deploy with an inventory that has no replicad_master group
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: deploy
        fleet: workers
        unchanged: true

    - name: Delete its keys and its log
      ansible.builtin.command: rm -r /etc/replicad/node.key /var/lib/replicad
      changed_when: true

    - name: Add it again
      ansible.builtin.include_tasks: tasks/change.yml
      vars:
        playbook: deploy
        fleet: first
        more: [--extra-vars=replicad_reinstate=log-1]
        expected_texts:
          - "is on log-1, log-2, log-3"

    - name: Check that no post failed and every acknowledged post is in every log exactly once
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml
