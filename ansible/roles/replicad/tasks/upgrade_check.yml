---
# Compare the installed, the wanted and the running version.
- name: Find the package file on the controller
  ansible.builtin.set_fact:
    replicad_upgrade_files: "{{ ['replicad'] | replicad.cluster.debs(replicad_deb_dir) | first }}"
  when: replicad_deb_dir | length > 0

- name: Check that there is one package file
  ansible.builtin.assert:
    that: replicad_upgrade_files | length == 1
    quiet: true
    fail_msg: >-
      replicad_deb_dir, {{ replicad_deb_dir }} on the controller, must contain the .deb files of one version. For the
      package replicad it contains {{ replicad_upgrade_files | map('basename') | join(', ') | default('none', true) }}
  when: replicad_deb_dir | length > 0

- name: Update the package lists
  ansible.builtin.apt:
    update_cache: true
    lock_timeout: 60
  changed_when: false
  when:
    - replicad_deb_dir | length == 0
    - not ansible_check_mode

- name: Read the state of the packages
  replicad.cluster.installed:
    packages: "{{ replicad_packages }}"
    wanted: >-
      {{ (replicad_upgrade_files[0] | basename).split('_')[1] if replicad_deb_dir else replicad_package_version }}
  register: replicad_upgrade_before

- name: Check that replicad is installed
  ansible.builtin.assert:
    that: replicad_upgrade_before.version | length > 0
    quiet: true
    fail_msg: replicad is not installed on {{ inventory_hostname }}. Run replicad.cluster.deploy first

- name: Check that the version is not older
  ansible.builtin.assert:
    that: not replicad_upgrade_before.newer or replicad_downgrade | bool
    quiet: true
    fail_msg: >-
      {{ inventory_hostname }} has replicad {{ replicad_upgrade_before.version }}, and
      {{ replicad_upgrade_before.wanted }} is older. An older version may be unable to read the data. If CHANGELOG.md
      says that it can, add -e replicad_downgrade=true

- name: Store whether the node must be restarted
  ansible.builtin.set_fact:
    replicad_restart_needed: "{{ not replicad_upgrade_before.up_to_date }}"
    replicad_roll_remedy: >-
      To return to the old version, if CHANGELOG.md allows it, set the old packages and -e replicad_downgrade=true.
