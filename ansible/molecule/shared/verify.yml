---
# Common checks for a running cluster, imported by the scenarios' verify.yml.
- name: Check the sandbox of each node
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Read the state of the unit
      ansible.builtin.systemd_service:
        name: replicad
      register: verify_unit

    - name: Check that the unit is active and enabled
      ansible.builtin.assert:
        that:
          - verify_unit.status.ActiveState == 'active'
          - verify_unit.status.UnitFileState == 'enabled'
        quiet: true

    - name: Check the unit's security exposure score
      ansible.builtin.command: systemd-analyze security replicad.service # --threshold would need systemd 250
      register: verify_exposure
      failed_when: "verify_exposure.stdout is not search('exposure level for replicad.service: (0[.].|1[.][0-5]) ')"
      changed_when: false

    - name: Check that the node can write only to its data directory
      ansible.builtin.command: nsenter --target {{ verify_unit.status.MainPID }} --mount -- touch /usr/x /etc/replicad/x /var/lib/x
      changed_when: false
      register: verify_write
      failed_when: verify_write.stderr.count('Read-only file system') != 3

    - name: Check the owner and mode of keys and tokens
      ansible.builtin.command: stat --format=%a:%U:%G {{ verify_owners | join(' ') }}
      vars:
        verify_owners:
          /etc/replicad/node.key: "600:root:root"
          /etc/replicad/tls.key: "600:replicad:replicad"
          /etc/replicad/tokens.yaml: "640:root:replicad"
      changed_when: false
      register: verify_stat
      failed_when: verify_stat.stdout_lines != verify_owners.values() | list

- name: Check replication over the hosts' network
  hosts: replicad_workers[-1]
  gather_facts: false
  module_defaults:
    replicad.cluster.cli:
      ca: /etc/replicad/ca.crt
      token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}"
  vars:
    verify_addresses: "{{ groups['replicad'] | map('extract', hostvars, 'ansible_host') | product([50052]) | map('join', ':') }}"
    verify_text: "verify {{ lookup('ansible.builtin.password', '/dev/null', length=12, chars=['ascii_lowercase']) }}"
  tasks:
    - name: Choose a message
      ansible.builtin.set_fact:
        verify_message: "{{ verify_text }}"

    - name: Post it from a worker's host to all nodes
      replicad.cluster.cli:
        arguments: [post, --write-concern, all, "{{ verify_message }}"]
        addresses: "{{ verify_addresses }}"
      register: verify_post

    - name: List the records of every node
      replicad.cluster.cli:
        arguments: [list, --include-system, --min-offset, "{{ verify_post.objects[0].offset }}"]
        addresses: ["{{ item }}"]
        read_only: true
      loop: "{{ verify_addresses }}"
      register: verify_lists
      no_log: true # the output is long

    # Audit records can be appended at any time.
    - name: Check that all nodes have the same records up to the message
      ansible.builtin.assert:
        that:
          - verify_logs | unique | length == 1
          - verify_logs[0][-1].text == verify_message
          - verify_logs[0][-1].offset == verify_post.objects[0].offset
        quiet: true
      vars:
        verify_logs: >-
          {{ verify_lists.results | map(attribute='objects')
             | map('selectattr', 'offset', 'le', verify_post.objects[0].offset) | map('list') }}

    - name: Find the master
      replicad.cluster.cli:
        arguments: [status]
        addresses: "{{ verify_addresses }}"
        read_only: true
        success_codes: [0]
      register: verify_status

    - name: Check that a worker rejects a post and names the master
      ansible.builtin.command:
        argv:
          - "{{ lab_python }}"
          - -m
          - tests.packaging.post_once
          - "{{ verify_status.objects | selectattr('role', 'eq', 'worker') | map(attribute='address') | first }}"
          - "{{ replicad_fleet_dir }}/ca.crt"
          - "{{ replicad_fleet_dir }}/operator.token"
        chdir: "{{ lab_project }}"
      delegate_to: localhost
      changed_when: false
      register: verify_rejected
      failed_when: >-
        verify_rejected.stdout is search('^OK')
        or verify_status.objects[0].master not in verify_rejected.stdout

    - name: Check that a missing or wrong token is rejected
      replicad.cluster.cli:
        arguments: [list]
        addresses: ["{{ item[0] }}"]
        token: "{{ item[1] }}"
        read_only: true
        success_codes: [4]
      loop: "{{ verify_addresses | product(['', 'wrong']) }}"
      register: verify_stranger
      failed_when: verify_stranger.rc != 4

    - name: Check that a client with another CA does not connect
      replicad.cluster.cli:
        arguments: [post, --timeout, 2s, refused]
        addresses: "{{ verify_addresses }}"
        ca: /etc/ssl/certs/ca-certificates.crt
        success_codes: [7]
      register: verify_ca
      failed_when: verify_ca.rc != 7

    - name: Check that no rejected message is in the log
      replicad.cluster.cli:
        arguments: [list, --from, "{{ verify_post.objects[0].offset + 1 }}"]
        addresses: "{{ verify_addresses }}"
        read_only: true
      register: verify_rest
      failed_when: verify_rest.objects | rejectattr('author', 'match', 'journal-|import[.]') | length > 0
