---
- name: Check the release before the upgrade
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Check that every host has the previous release
      ansible.builtin.include_tasks: tasks/versions.yml
      vars:
        versions_expected: {log-1: old, log-2: old, log-3: old}

- name: Start a client
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

- name: Run the upgrade in check mode
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Upgrade in check mode
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade
        playbook_arguments: [--check, --diff]

    - name: Check that a change is reported for each host
      ansible.builtin.assert:
        that: played.changes | length == 4 and played.changes | min > 0
        quiet: true

    - name: Check that every host still has the previous release
      ansible.builtin.include_tasks: tasks/versions.yml
      vars:
        versions_expected: {log-1: old, log-2: old, log-3: old}

- name: Upgrade to a version that does not start
  hosts: log-2
  gather_facts: false
  tasks:
    - name: Create the drop-in directory
      ansible.builtin.file:
        path: /run/systemd/system/replicad.service.d
        state: directory
        mode: "0755"

    - name: Make the next start of the daemon fail
      ansible.builtin.copy:
        content: |
          [Service]
          ExecStart=
          ExecStart=/bin/sh -c 'echo "the new version has a fault" >&2; exit 3'
        dest: /run/systemd/system/replicad.service.d/fault.conf
        mode: "0644"

    - name: Upgrade
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade
        playbook_fails: true

    - name: Check that the output has the failed node, the reason and the remedy
      ansible.builtin.assert:
        that: part in played.words
        fail_msg: "{{ part }} is not in: {{ played.text }}"
        quiet: true
      loop:
        - The change of log-2 failed; the nodes after it were not changed
        - the new version has a fault
        - To return to the old version
        - run the same playbook again
      loop_control:
        loop_var: part

- name: Check that the other nodes were not changed
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Check that they have the previous release
      ansible.builtin.include_tasks: tasks/versions.yml
      vars:
        versions_expected: {log-1: old, log-2: faulty, log-3: old}

- name: Check that posts continue
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

- name: Refuse to restart a worker while another one is down
  hosts: log-2
  gather_facts: false
  tasks:
    - name: Upgrade only the other hosts
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade
        playbook_arguments: ["--limit=log-1,log-3", --extra-vars=replicad_majority_timeout=2]
        playbook_fails: true

    - name: Check that nothing was changed by it
      ansible.builtin.assert:
        that:
          - "'log-3 cannot be restarted now, because no majority would remain' in played.words"
          - played.changes == [0, 0]
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Repair the node
      ansible.builtin.file:
        path: /run/systemd/system/replicad.service.d/fault.conf
        state: absent

- name: Interrupt an installation between unpacking and configuring
  hosts: log-3
  gather_facts: false
  tasks:
    - name: Copy the packages
      ansible.builtin.copy:
        src: "{{ item }}"
        dest: /root/
        mode: "0644"
      with_fileglob: "{{ replicad_deb_dir }}/*.deb"

    - name: Unpack them
      ansible.builtin.shell: dpkg --unpack /root/*.deb
      changed_when: true

- name: Hold the lock of apt's downloads
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Hold the lock until the upgrade has waited for it
      ansible.builtin.command:
        argv: [python3, -]
        stdin: "{{ lookup('ansible.builtin.file', '../shared/files/hold_apt.py') }}"
      async: 600
      poll: 0
      changed_when: true

- name: Upgrade all nodes
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Upgrade
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade

    - name: Check that every host has the new release
      ansible.builtin.include_tasks: tasks/versions.yml
      vars:
        versions_expected: {log-1: new, log-2: new, log-3: new}

- name: Upgrade again, then downgrade
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Run the upgrade again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade

    - name: Check that nothing was changed
      ansible.builtin.assert:
        that: played.changes == [0, 0, 0, 0]
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Downgrade
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade
        playbook_arguments:
          - "--extra-vars={{ {'replicad_deb_dir': lab_project ~ '/build/deb-previous'} | to_json }}"
        playbook_fails: true

    - name: Check that the older version is refused
      ansible.builtin.assert:
        that: "'is older. An older version may be unable to read the data' in played.words"
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

    - name: Check that no post failed and every acknowledged post is in every log once
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml
