---
- name: Read the installed versions
  ansible.builtin.include_tasks: package_versions.yml

- name: Install the packages from the controller
  ansible.builtin.include_tasks: install_deb.yml
  when: replicad_deb_dir | length > 0

- name: Install the packages from a repository
  ansible.builtin.include_tasks: install_apt.yml
  when: replicad_deb_dir | length == 0

- name: Read the installed versions again
  ansible.builtin.include_tasks: package_versions.yml
  when: not ansible_check_mode
