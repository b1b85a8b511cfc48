---
- name: Erase a record that is on the node and in both archives
  hosts: replicad_archivers
  gather_facts: false
  any_errors_fatal: true
  module_defaults:
    replicad.cluster.cli:
      addresses: [localhost:50052]
      ca: /etc/replicad/ca.crt
      token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}"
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
        arguments: [post, --timeout, 60s, card 4111000011110000]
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

    - name: Write the order
      replicad.cluster.cli:
        arguments: [erase, "4111000011110000", --reason, !unsafe "case {{ 17 }}", --file, /root/erasures.jsonl, --yes]
      delegate_to: log-1
      run_once: true

    - name: Put it into the fleet directory
      ansible.builtin.fetch:
        src: /root/erasures.jsonl
        dest: "{{ replicad_fleet_dir }}/"
        flat: true
      delegate_to: log-1
      run_once: true

    - name: Run the playbook
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: erase
        expected_texts: ["finished on all nodes and archives: 1"]

    - name: Check that the number is gone from the archive
      ansible.builtin.command:
        argv: "{{ erase_grep_archive }}"
      register: erase_found
      failed_when: erase_found.stdout != 'False'
      changed_when: false

    - name: Check that the number is gone from the node
      replicad.cluster.cli:
        arguments: [erase, "4111000011110000", --dry-run, --file, /root/erasures.jsonl]
        read_only: true
      delegate_to: log-1
      run_once: true
      register: erase_left
      failed_when: erase_left.objects[-1].records != 0
