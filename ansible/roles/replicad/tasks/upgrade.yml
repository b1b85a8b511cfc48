---
# Upgrade one node's packages. The package scripts restart a running node. Requires replicad_upgrade_before.
- name: Install the target version
  ansible.builtin.import_tasks: install.yml

- name: Check that the node runs the installed version
  replicad.cluster.installed:
    packages: "{{ _replicad_package_plan.packages }}"
    wanted: "{{ replicad_upgrade_before.wanted }}"
    downgrade: "{{ replicad_downgrade }}"
  register: replicad_upgrade_after
