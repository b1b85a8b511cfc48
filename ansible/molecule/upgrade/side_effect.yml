---
- name: Check the release before the upgrade
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Check that every host has the previous release
      ansible.builtin.include_tasks: tasks/versions.yml
      vars:
        versions_expected: {log-1: old, log-2: old, log-3: old}

- name: Manage the old archivers with the new collection
  hosts: replicad_archivers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Deploy, which must not upgrade anything
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy

    - name: Record the verifier's state and the archived files
      ansible.builtin.shell: |
        set -e
        test "$(dpkg-query --show --showformat='${Version}' replicad-archive)" = {{ versions.old }}
        systemctl start replicad-archive-verify
        cd /var/lib/replicad-archive-verify
        cp -p *.policy earlier.policy
        sha256sum "$PWD"/*.policy {{ replicad_archive_target | default('/var/lib/replicad-archive') }}/log=*/*/*.parquet >/root/before
      changed_when: true

- name: Start a client
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

- name: Log numbered lines to a file and to the journal
  hosts: web-1
  gather_facts: false
  tasks:
    - name: Start logging
      ansible.builtin.command:
        argv: [systemd-run, --unit=numbers, --property=SyslogIdentifier=numbers, python3, -u, -c, "{{ program }}"]
      vars:
        program: |
          import datetime, itertools, time
          for number in itertools.count():
              with open("/srv/logs/app.log", "a") as file:
                  print(datetime.datetime.now(datetime.timezone.utc).isoformat(), "line", number, file=file)
              print("line", number)
              time.sleep(0.5)
      changed_when: true

    - name: Import the first lines with the previous release # noqa: command-instead-of-module
      ansible.builtin.shell: sleep 2 && systemctl start replicad-import@files
      changed_when: true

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

- name: Upgrade without enough disk space
  hosts: log-2
  gather_facts: false
  tasks:
    - name: Leave too little room for the runtime
      ansible.builtin.shell: |
        set -e
        cp -a /usr/lib/replicad /root/runtime
        usage=$(du -sm /root/runtime)
        mount -t tmpfs -o "size=$((${usage%%[!0-9]*} + 10))M" tmpfs /usr/lib/replicad
        cp -a /root/runtime/. /usr/lib/replicad
      changed_when: true

    - name: Upgrade
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade
        playbook_fails: true
        expected_texts: [No space left on device]

    - name: Check that the old programs still work, and make room
      ansible.builtin.shell: replicad --version && replicad-cli --version && umount --lazy /usr/lib/replicad
      changed_when: true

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

    - name: Check that the output includes the failed node, the reason and the remedy
      ansible.builtin.assert:
        that: part in played.words
        fail_msg: "{{ part }} is not in: {{ played.text }}"
        quiet: true
      loop:
        - Failed to update log-2; the remaining nodes were not changed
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

    - name: Check that nothing was changed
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
      with_fileglob: "{{ replicad_deb_dir }}/replicad_*.deb"

    - name: Unpack one package without its dependency
      ansible.builtin.shell: dpkg --unpack /root/*.deb
      changed_when: true

- name: Hold apt's download lock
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

- name: Check that the archivers were restarted and kept their state
  hosts: replicad_archivers
  gather_facts: false
  tasks:
    - name: Check the files and the units
      ansible.builtin.shell: |
        set -ex
        test -e /etc/systemd/system/multi-user.target.wants/replicad-archive.service
        test -e /etc/systemd/system/timers.target.wants/replicad-archive-verify.timer
        test "/proc/$(systemctl show --value --property=MainPID replicad-archive)/exe" -ef /usr/lib/replicad/bin/python3
        systemctl is-active replicad-archive-verify.timer
        sha256sum --check /root/before
        systemctl start replicad-archive-verify
      changed_when: false

- name: Update to a new package revision
  hosts: all
  gather_facts: false
  any_errors_fatal: true
  vars:
    services: >-
      {{ {'replicad': 'replicad', 'replicad_gateways': 'replicad-gateway', 'replicad_archivers': 'replicad-archive'}
         | dict2items | selectattr('key', 'in', group_names) | map(attribute='value') }}
  tasks:
    - name: Repack the packages
      ansible.builtin.command:
        argv: ["{{ lab_python }}", -m, tests.packaging.repository, "{{ replicad_deb_dir }}", "{{ lab_dir }}/revision", ".1"]
        chdir: "{{ lab_project }}"
      delegate_to: localhost
      run_once: true
      changed_when: true

    - name: Upgrade
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade
        playbook_arguments: ["--extra-vars={{ {'replicad_deb_dir': lab_dir ~ '/revision'} | to_json }}"]

    # A process that was not restarted would still run the file that dpkg has replaced.
    - name: Check that every service runs the new interpreter
      ansible.builtin.shell: |
        set -ex
        test "$(dpkg-query --show --showformat='${Version}' replicad-runtime)" = {{ versions.new }}.1
        test "/proc/$(systemctl show --value --property=MainPID {{ item }})/exe" -ef /usr/lib/replicad/bin/python3
      loop: "{{ services }}"
      changed_when: false

- name: Upgrade again, then downgrade
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Run the upgrade again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade
        playbook_arguments: ["--extra-vars={{ {'replicad_deb_dir': lab_dir ~ '/revision'} | to_json }}"]

    - name: Check that nothing was changed
      ansible.builtin.assert:
        that: played.changes == [0, 0, 0, 0]
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Check that an older revision is rejected by default
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade
        playbook_fails: true
        unchanged: true
        expected_texts: [is older. An older version may be unable to read the data]

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

    - name: Check that no post failed and every acknowledged post is in every log exactly once
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml
