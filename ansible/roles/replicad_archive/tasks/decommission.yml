---
# Remove the archiver from this host. The archive stays, and so do the policies that verify it.
- name: Look for the units
  ansible.builtin.find:
    paths: /etc/systemd/system
    patterns: [replicad-archive.service, replicad-archive-verify.timer, replicad-archive-verify.service]
  register: replicad_archive_found

- name: Stop the archiver and its timer
  ansible.builtin.systemd_service:
    name: "{{ replicad_archive_file | basename }}"
    state: stopped
    enabled: false
  loop: "{{ replicad_archive_found.files | map(attribute='path') | sort(reverse=true) }}"
  loop_control:
    loop_var: replicad_archive_file

- name: Remove its files
  ansible.builtin.file:
    path: "{{ replicad_archive_file }}"
    state: absent
  loop:
    - "{{ replicad_archive_dir }}"
    - "{{ replicad_archive_venv }}"
    - /usr/local/bin/replicad-archive
    - /etc/systemd/system/replicad-archive.service
    - /etc/systemd/system/replicad-archive-verify.service
    - /etc/systemd/system/replicad-archive-verify.timer
  loop_control:
    loop_var: replicad_archive_file
