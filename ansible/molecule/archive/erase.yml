---
- name: Erase a record from the nodes and both archives while one node is down
  hosts: replicad_archivers
  gather_facts: false
  any_errors_fatal: true
  vars:
    erase_grep_archive:
      - /usr/lib/replicad/bin/python3
      - -c
      - |
        import pathlib, sys, pyarrow.parquet as parquet
        files = pathlib.Path(sys.argv[1]).rglob("*.parquet")
        print(any("4111000011110000" in str(parquet.ParquetFile(file).read().to_pylist()) for file in files))
      - "{{ replicad_archive_target | default('/var/lib/replicad-archive') }}"
  tasks:
    - name: Post a card number
      replicad.cluster.cli:
        arguments: [post, --write-concern, all, --timeout, 60s, card 4111000011110000]
        addresses: "{{ load_addresses }}"
        token: "{{ lab_token }}"
      delegate_to: log-1
      run_once: true

    - name: Wait until it is archived
      ansible.builtin.command:
        argv: "{{ erase_grep_archive }}"
      register: erase_found
      until: erase_found.stdout == 'True'
      retries: 45
      delay: 2
      changed_when: false

    - name: Take a backup that contains it
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: backup

    - name: Cut power to a node
      ansible.builtin.include_tasks: ../shared/tasks/power_off.yml
      vars:
        lab_host: log-3
      run_once: true

    - name: Erase the record from the controller
      ansible.builtin.command:
        argv: [replicad-cli, erase, "4111000011110000", --reason, case 17, --signing-key, erasure.key, --yes, --output, json]
        chdir: "{{ replicad_fleet_dir }}"
      environment:
        REPLICAD_ADDRESS: "{{ load_addresses | join(',') }}"
        REPLICAD_CA: ca.crt
        AUTH_TOKEN: "{{ lab_token }}"
      delegate_to: localhost
      run_once: true
      changed_when: true
      register: erase_result
      failed_when: erase_result.rc != 0 or (erase_result.stdout_lines[-1] | from_json).pending_nodes != ['log-3']

    - name: Wait until the number is gone from the archive
      ansible.builtin.command:
        argv: "{{ erase_grep_archive }}"
      register: erase_found
      until: erase_found.stdout == 'False'
      retries: 45
      delay: 2
      changed_when: false

- name: Start the node that was down
  hosts: log-3
  gather_facts: false
  tasks:
    - name: Boot
      ansible.builtin.include_tasks: ../shared/tasks/boot.yml

- name: Check that every node has erased the record
  ansible.builtin.import_playbook: ../shared/verify_erased.yml

- name: Check that no host has the private key
  hosts: all
  gather_facts: false
  tasks:
    - name: Search the configuration files
      ansible.builtin.command:
        argv: [grep, -rlF, -e, "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/erasure.key').splitlines()[2] }}", /etc]
      register: erase_key_found
      failed_when: erase_key_found.rc != 1
      changed_when: false
