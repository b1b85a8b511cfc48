---
# Requires preflight.yml and inspect_archive.yml.
- name: Identify the backup
  ansible.builtin.import_tasks: restore_checksum.yml

- name: Compare the backup, the archives and the nodes
  ansible.builtin.set_fact:
    _replicad_restore: >-
      {{ dict(ansible_play_hosts | zip(ansible_play_hosts | map('extract', hostvars, 'replicad_host')))
         | replicad.cluster.restore_plan(_replicad_archives, file=_replicad_restore_path, checksum=_replicad_restore_checksum,
                                         from_archive=backup is not defined, policies=_replicad_policy_files) }}
  run_once: true

- name: Check that no records would be abandoned
  ansible.builtin.assert:
    that: _replicad_problems == []
    quiet: true
    fail_msg: "Nothing was changed. {{ _replicad_problems | join('\n') }}"
  vars:
    _replicad_problems: >-
      {{ _replicad_restore.problems
         + ([] if not _replicad_restore.archiver or replicad_ignore_backups | bool
            else _replicad_archives[_replicad_restore.archiver] | replicad.cluster.backup_problems('the archive', replicad_fleet_dir)) }}
  run_once: true

# Nodes with different log IDs never replicate from each other.
- name: Choose one log ID for all nodes
  ansible.builtin.set_fact:
    replicad_restore_log_id: "{{ _replicad_restore.log_id or '%016x' | format((2**63) | random(start=1)) }}"
  run_once: true

- name: Choose the archive to convert
  ansible.builtin.add_host:
    name: "{{ _replicad_restore.archiver }}"
    groups: _replicad_source
  changed_when: false
  when: _replicad_restore.archiver != '' and not ansible_check_mode
