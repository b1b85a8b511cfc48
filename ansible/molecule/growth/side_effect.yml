---
- name: Grow while a client posts
  hosts: log-1
  gather_facts: false
  vars:
    load_hosts: "{{ groups['lab'] }}"
  tasks:
    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

    - name: Deploy with two misspelled variables
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: three
        playbook_arguments: [--extra-vars=replicad_write_concerns=all replicad_retension=1d]
        playbook_fails: true
        unchanged: true
        expected_texts: ['Did you mean replicad_write_concern?', 'Did you mean replicad_retention?']

    - name: Preview the growth
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: three
        playbook_arguments: [--check, --extra-vars=replicad_rack=a]
        expected_texts: ["Would add these nodes, one at a time: log-2, log-3", replicad_rack has no effect]

    - name: Grow to three nodes, and kill the run once the second has become a voter
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: three
        playbook_killed_at: Start, reload or restart the node, and wait until it is in sync
        playbook_killed_time: 5

    - name: Repeat the run, and kill it while the third is joining
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: three
        playbook_killed_at: Check that the new node can reach the master
        playbook_killed_time: 2

    - name: Repeat the run
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: three
        expected_texts: ["is on log-1, log-2, log-3"]

    - name: Check the voters
      ansible.builtin.include_tasks: ../membership/tasks/nodes.yml
      vars:
        nodes: {log-1: true, log-2: true, log-3: true}

    - name: Grow to five nodes, while a journal host is down
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: five
        expected_texts:
          - "Added nodes: log-4, log-5"
          - is on log-1, log-2, log-3, log-4, log-5
          - The journal of down may not arrive, because it is unreachable

    - name: Check the voters
      ansible.builtin.include_tasks: ../membership/tasks/nodes.yml
      vars:
        nodes: {log-1: true, log-2: true, log-3: true, log-4: true, log-5: true}

    - name: Check that the next run changes nothing
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: five
        unchanged: true

    - name: Check that no post failed and every acknowledged post is in every log exactly once
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml

    - name: Check that the journals of all nodes have arrived
      ansible.builtin.command: replicad-cli count --by @author
      environment:
        AUTH_TOKEN: "{{ lab_token }}"
      register: authors
      failed_when: authors.stdout | regex_findall('journal-log-[1-5]') | length != 5
      changed_when: false

- name: Use the host's own tools next to the node
  hosts: log-2
  gather_facts: false
  tasks:
    - name: Flush the rules with nftables.service, and wait until they are back # noqa: command-instead-of-module
      ansible.builtin.shell: |
        set -e
        systemctl {{ item }} nftables
        timeout 10 sh -c 'until nft list chain inet replicad input; do sleep 0.2; done'
      loop: [start, reload, stop]
      changed_when: true

    - name: Check that the port for nodes is closed to the controller
      ansible.builtin.wait_for:
        host: "{{ hostvars['log-2'].ansible_host }}"
        port: 50152
        state: stopped
        connect_timeout: 1
        timeout: 3
      delegate_to: localhost

    - name: Install needrestart
      replicad.cluster.packages:
        names: [needrestart]

    - name: Replace a library as dpkg does, and check that needrestart leaves the node alone
      ansible.builtin.shell: |
        set -ex
        library=$(realpath /lib/*-linux-gnu/libm.so.6)
        cp -p "$library" "$library.new"
        mv "$library.new" "$library"
        before=$(systemctl show --property=MainPID replicad)
        needrestart -r a -l >/tmp/needrestart 2>&1
        grep replicad.service /tmp/needrestart
        test "$(systemctl show --property=MainPID replicad)" = "$before"
      changed_when: true

- name: Move all nodes to new addresses behind the same names
  hosts: lab
  gather_facts: false
  any_errors_fatal: true
  environment:
    AUTH_TOKEN: "{{ lab_token }}"
  tasks:
    - name: Add the new address, and use it as the source
      ansible.builtin.shell: |
        set -e
        ip address replace {{ new_address }}/32 dev host0
        ip route replace 198.18.{{ lab_number }}.0/24 dev host0 proto kernel scope link src {{ new_address }}
      vars:
        new_address: 198.18.{{ lab_number }}.2{{ inventory_hostname[-1] }}
      changed_when: true

    - name: Publish the names
      ansible.builtin.include_tasks: tasks/names.yml
      vars: {tens: 2}

    - name: Restart the node
      ansible.builtin.systemd_service:
        name: replicad
        state: restarted

    - name: Check that status and doctor name the firewall and the remedy
      ansible.builtin.command: replicad-cli {{ item }}
      loop: [status, doctor]
      register: diagnosis
      until: diagnosis.stdout is search('replicad-firewall.service with the deploy playbook')
      retries: 10
      delay: 2
      failed_when: diagnosis.rc == 0 or 'replicad-firewall.service' not in diagnosis.stdout
      changed_when: false
      run_once: true

    - name: Deploy
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        fleet: five
        expected_texts: ["is on log-1, log-2, log-3, log-4, log-5"]
