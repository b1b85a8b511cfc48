---
# `replicad-cli seed` deletes its copy unless it is killed. No erasure would reach a copy that is left behind.
- name: Remove the temporary copy of the log, unless it is in use
  ansible.builtin.command:
    argv: [sh, -c, 'if test ! -L "$0" -a -O "$0"; then flock -n -E 0 "$0/draft-lock" rm -rv "$0"; fi', "{{ replicad_seed_copy }}"]
  vars:
    replicad_seed_copy: "{{ replicad_seed_space }}/replicad-seed-{{ replicad_cluster }}-{{ replicad_seed_sender.name }}.unfinished"
  delegate_to: "{{ replicad_seed_sender.host }}"
  register: replicad_seed_removed
  changed_when: replicad_seed_removed.stdout != ''
