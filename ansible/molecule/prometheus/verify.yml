---
- name: Check the Prometheus files
  hosts: replicad_scrapers
  gather_facts: false
  vars:
    snippet: "{{ lookup('ansible.builtin.file', replicad_prometheus_dir ~ '/prod.snippet') }}"
  tasks:
    - name: Create prometheus.yml from the snippet
      ansible.builtin.copy:
        content: "{{ snippet }}"
        dest: "{{ lab_dir }}/prometheus.yml"
        mode: "0644"

    # promtool reports a missing targets file only as a warning.
    - name: Check the configuration and the files that it references
      ansible.builtin.command: promtool check config {{ lab_dir }}/prometheus.yml
      changed_when: false
      register: verify_config
      failed_when: verify_config.rc != 0 or 'WARNING' in verify_config.stdout or 'rules found' not in verify_config.stdout

    - name: Check the targets and the token
      ansible.builtin.assert:
        that:
          - >-
            lookup('ansible.builtin.file', replicad_prometheus_dir ~ '/prod.targets.yml') | from_yaml
            == [{'targets': ['log-1.example.org:9469', '[2001:db8::2]:9500']},
                {'targets': ['log-1.example.org:8443'], 'labels': {'component': 'gateway'}}]
          - lookup('ansible.builtin.file', replicad_prometheus_dir ~ '/prod.token') is search('of-prometheus')
          - verify_config.stdout is search('security-rules.yml')
        quiet: true

    - name: Check that a user of the SSH alerts in Prometheus keeps them
      block:
        - name: Install other rules
          ansible.builtin.copy:
            content: "groups: []"
            dest: "{{ replicad_prometheus_dir }}/security-rules.yml"
            mode: "0644"

        - name: Run the role with a token for counts
          ansible.builtin.include_role:
            name: replicad.cluster.replicad_prometheus
          vars:
            replicad_prometheus_count_token: rpcd_the-token-for-counts-0123456789
      rescue:
        - name: Keep the error
          ansible.builtin.set_fact:
            verify_error: "{{ ansible_failed_result.msg }}"

    - name: Check the error and the rules
      ansible.builtin.assert:
        that:
          - verify_error is search('Set replicad_rules')
          - lookup('ansible.builtin.file', replicad_prometheus_dir ~ '/security-rules.yml') | from_yaml == dict(groups=[])
        quiet: true
