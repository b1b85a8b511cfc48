---
- name: Check that the nodes serve their metrics on the network
  ansible.builtin.assert:
    that: replicad_prometheus_unreachable == []
    quiet: true
    fail_msg: >-
      Prometheus cannot reach the metrics of {{ replicad_prometheus_unreachable | join(', ') }}. Set
      replicad_metrics_listen_address to 0.0.0.0 in the inventory, and run replicad.cluster.deploy
  vars:
    replicad_prometheus_unreachable: "{{ _replicad_prometheus_nodes | rejectattr('metrics_address') | map(attribute='name') }}"

- name: Check that Prometheus has a token
  ansible.builtin.assert:
    that: replicad_prometheus_token | length > 0
    quiet: true
    fail_msg: >-
      Prometheus has no token. Add an entry with a token and only the monitor role to replicad_tokens, then run
      replicad.cluster.deploy. If the entry contains only a hash, set replicad_prometheus_token

- name: Create the directory
  ansible.builtin.file:
    path: "{{ replicad_prometheus_dir }}"
    state: directory
    mode: "0755"

# Prometheus picks up changes to the next four files without a reload.
- name: Write the token
  ansible.builtin.copy:
    content: "{{ replicad_prometheus_token }}\n"
    dest: "{{ _replicad_prometheus_prefix }}.token"
    group: "{{ replicad_prometheus_group }}"
    mode: "0640"
  no_log: true

- name: Install the CA certificate
  ansible.builtin.copy:
    src: "{{ _replicad_prometheus_fleet_dir }}/ca.crt"
    dest: "{{ _replicad_prometheus_prefix }}.ca.crt"
    mode: "0644"
  # Check mode does not create the CA of a new cluster.
  when: not ansible_check_mode or (_replicad_prometheus_fleet_dir ~ '/ca.crt') is exists

- name: Write the targets
  ansible.builtin.template:
    src: targets.yml.j2
    dest: "{{ _replicad_prometheus_prefix }}.targets.yml"
    mode: "0644"

- name: Write the targets for auditor and archiver hosts
  ansible.builtin.template:
    src: auditors.yml.j2
    dest: "{{ _replicad_prometheus_prefix }}.auditors.yml"
    mode: "0644"

- name: Install the alerting rules
  ansible.builtin.copy:
    src: prometheus-rules.yml
    dest: "{{ replicad_prometheus_dir }}/rules.yml"
    mode: "0644"
  notify: Reload Prometheus

- name: Check that nobody relies on SSH alerts in Prometheus
  ansible.builtin.assert:
    that: replicad_prometheus_count_token | default('') is falsy
    quiet: true
    fail_msg: >-
      The SSH alerts are now starter rules, so those in Prometheus have been left as they are. Set replicad_rules and run
      replicad.cluster.deploy. Once the rules run, remove replicad_prometheus_count_token and the SSH jobs in prometheus.yml

- name: Install the security alerting rules
  ansible.builtin.copy:
    src: prometheus-security-rules.yml
    dest: "{{ replicad_prometheus_dir }}/security-rules.yml"
    mode: "0644"
  when: replicad_prometheus_security_alerts | bool
  notify: Reload Prometheus

- name: Write the prometheus.yml snippet
  ansible.builtin.template:
    src: scrape.yml.j2
    dest: "{{ _replicad_prometheus_prefix }}.snippet"
    mode: "0644"
  register: _replicad_prometheus_snippet

- name: Show a new or changed snippet # noqa: no-handler
  ansible.builtin.debug:
    msg: |-
      # From {{ _replicad_prometheus_prefix }}.snippet on {{ inventory_hostname }}
      {{ lookup('ansible.builtin.template', 'scrape.yml.j2') }}
  when: _replicad_prometheus_snippet is changed
