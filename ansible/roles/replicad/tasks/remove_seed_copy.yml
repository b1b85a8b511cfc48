---
# `replicad-cli seed` deletes its copy unless it is killed. No erasure would reach a copy that is left behind.
- name: Remove the temporary copies of the log that are not in use
  ansible.builtin.command:
    argv:
      - sh
      - -c
      - >-
        test ! -d "$0" || find "$0/" -maxdepth 1 -ignore_readdir_race -name 'replicad-seed-*.unfinished' -type d -uid "$(id -u)"
        -print0 | xargs -0 -I @ flock -n -E 0 @/draft-lock rm -rv @
      - "{{ _replicad_seed_space }}"
  delegate_to: "{{ replicad_seed_sender.host }}"
  register: replicad_seed_removed
  changed_when: replicad_seed_removed.stdout != ''
