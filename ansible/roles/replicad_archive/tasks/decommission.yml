---
# Remove the archiver from this host. The archive stays.
- name: Look for the unit
  ansible.builtin.stat:
    path: /etc/systemd/system/replicad-archive.service
  register: replicad_archive_found

- name: Stop the archiver
  ansible.builtin.systemd_service:
    name: replicad-archive.service
    state: stopped
    enabled: false
  when: replicad_archive_found.stat.exists

- name: Remove its files
  ansible.builtin.file:
    path: "{{ replicad_archive_file }}"
    state: absent
  loop:
    - "{{ replicad_archive_dir }}"
    - "{{ replicad_archive_venv }}"
    - /usr/local/bin/replicad-archive
    - /etc/systemd/system/replicad-archive.service
  loop_control:
    loop_var: replicad_archive_file
