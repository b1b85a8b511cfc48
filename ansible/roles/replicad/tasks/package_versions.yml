---
- name: Read the installed versions
  ansible.builtin.command:
    argv: "{{ ['dpkg-query', '--show', '--showformat=${db:Status-Status} ${Package} ${Version}\\n'] + replicad_packages }}"
  register: replicad_dpkg
  changed_when: false
  failed_when: false # exit code 1: a package is unknown
  check_mode: false

- name: Store the missing packages and the version
  ansible.builtin.set_fact:
    replicad_missing_packages: "{{ replicad_packages | difference(replicad_versions.keys()) }}"
    replicad_installed_version: "{{ replicad_versions.values() | unique | join(' ') }}"
  vars:
    replicad_dpkg_rows: "{{ replicad_dpkg.stdout_lines | map('split') | selectattr(0, 'eq', 'installed') }}"
    replicad_versions: "{{ dict(replicad_dpkg_rows | map(attribute=1) | zip(replicad_dpkg_rows | map(attribute=2))) }}"
