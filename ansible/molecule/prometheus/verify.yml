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
          - lookup('ansible.builtin.file', replicad_prometheus_dir ~ '/prod.count.token') is search('for-counts')
          - verify_config.stdout is search('security-rules.yml')
          - (snippet | from_yaml).scrape_configs[1].params.by == ['source.ip', 'event.action']
          - (snippet | from_yaml).scrape_configs[3].params.by == ['user.name', 'event.action']
        quiet: true
