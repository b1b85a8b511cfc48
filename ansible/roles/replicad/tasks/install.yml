---
# Carry out _replicad_package_plan; see plugins/filter/packages.py. Requires inspect.yml.
- name: Install the packages from the controller
  ansible.builtin.include_tasks: install_deb.yml
  when:
    - replicad_deb_dir | length > 0
    - _replicad_package_plan.problem != '' or _replicad_package_plan.files != []
      or _replicad_package_plan.version not in ['', _replicad_package_plan.installed]

- name: Install the packages from a repository
  ansible.builtin.include_tasks: install_apt.yml
  when: replicad_deb_dir | length == 0
