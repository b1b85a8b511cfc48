---
# Upgrade the packages of one node. The package restarts a running node itself. Requires replicad_upgrade_before.
- name: Install the wanted version
  ansible.builtin.import_tasks: install.yml

- name: Check that the node runs the installed version
  replicad.cluster.installed:
    packages: "{{ replicad_plan.packages }}"
    wanted: "{{ replicad_upgrade_before.wanted }}"
    downgrade: "{{ replicad_downgrade }}"
  register: replicad_upgrade_after
