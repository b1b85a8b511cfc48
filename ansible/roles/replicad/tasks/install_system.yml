---
# Install replicad_system_packages from the distribution. A host that already has them needs no network access.
- name: Look for {{ replicad_system_packages | join(', ') }}
  ansible.builtin.command:
    argv: "{{ ['dpkg-query', '--show', '--showformat=${db:Status-Status} '] + replicad_system_packages }}"
  register: replicad_system_status
  check_mode: false
  changed_when: false
  failed_when: false

- name: Install {{ replicad_system_packages | join(', ') }}
  ansible.builtin.apt:
    name: "{{ replicad_system_packages }}"
    install_recommends: false
    update_cache: true
    lock_timeout: 60
  register: replicad_system_install
  when: replicad_system_status.rc != 0 or replicad_system_status.stdout | split | unique != ['installed']
