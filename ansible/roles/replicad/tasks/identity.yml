---
- name: Install the packages
  ansible.builtin.include_tasks: install.yml

- name: Check that the installed version knows the settings
  ansible.builtin.assert:
    that: not replicad_is_0_2 or (replicad_audit_events == [] and 'monitor' not in replicad_tokens | map(attribute='roles') | flatten)
    quiet: true
    fail_msg: >-
      {{ inventory_hostname }} has replicad {{ replicad_installed_version }}, which knows neither the role monitor in
      replicad_tokens nor replicad_audit_events. Run replicad.cluster.upgrade first

- name: Create the signing key
  ansible.builtin.include_tasks: keys.yml

- name: Find the source addresses of calls to the other nodes
  ansible.builtin.include_tasks: sources.yml

- name: Mark the host as part of this run
  ansible.builtin.set_fact:
    replicad_in_this_run: true
