---
# Carry out replicad_plan; see plugins/filter/packages.py. Requires inspect.yml.
- name: Install the packages from the controller
  ansible.builtin.include_tasks: install_deb.yml
  when:
    - replicad_deb_dir | length > 0
    - replicad_plan.problem != '' or replicad_plan.files != [] or replicad_plan.version not in ['', replicad_plan.installed]

- name: Install the packages from a repository
  ansible.builtin.include_tasks: install_apt.yml
  when: replicad_deb_dir | length == 0
