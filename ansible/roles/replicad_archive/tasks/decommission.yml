---
# Remove the archiver from this host, but keep the archive and the policies needed to verify it.
- name: Remove the archiver's package
  replicad.cluster.packages:
    names: [replicad-archive]
    state: purged

- name: Remove the settings
  ansible.builtin.file:
    path: "{{ replicad_archive_file }}"
    state: absent
  loop: "{{ [_replicad_archive_dir] + _replicad_archive_drop_ins | list }}"
  loop_control:
    loop_var: replicad_archive_file
