---
- name: Inspect the host and load the replicad role's variables
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: inspect
    public: true

- name: Check that the host sees the nodes' package source
  ansible.builtin.assert:
    that: replicad_deb_dir ~ replicad_apt_uri != '' or replicad_auditor_node_source == ''
    quiet: true
    fail_msg: >-
      {{ inventory_hostname }} does not inherit the variables of the replicad group. Move replicad_deb_dir, or
      replicad_apt_uri and replicad_apt_key, to the vars of the all group
  vars:
    replicad_auditor_node: "{{ hostvars[groups['replicad'] | first] }}"
    replicad_auditor_node_source: >-
      {{ replicad_auditor_node.replicad_deb_dir | default('') ~ replicad_auditor_node.replicad_apt_uri | default('') }}
  when: _replicad_package_plan.missing != []

- name: Install the package
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: install

# Debian's build enables the systemd collector, which needs D-Bus.
- name: Install the packages that monitor the check
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: install_system
  vars:
    replicad_system_packages: >-
      {{ (['prometheus-node-exporter', 'dbus'] if replicad_auditor_exporter | bool else [])
         + (['ca-certificates'] if replicad_auditor_heartbeat_url is match('https') else []) }}
  when: replicad_system_packages != []

- name: Report the timer in check mode
  ansible.builtin.debug:
    msg: would check the settings, the policy and replicad-checkpoint.timer
  when: ansible_check_mode

- name: Configure and start the timer
  ansible.builtin.include_tasks: timer.yml
  vars:
    replicad_auditor_token: "{{ lookup('ansible.builtin.file', _replicad_auditor_token_file) | trim }}"
  when: not ansible_check_mode
