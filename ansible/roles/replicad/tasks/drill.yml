---
- name: Check that there is something to restore
  ansible.builtin.assert:
    that: backup is defined or 'replicad_archivers' in group_names
    quiet: true
    fail_msg: The inventory has no archiver. Pass a backup file on the controller with -e backup=FILE

- name: Check the files
  ansible.builtin.import_tasks: restore_files.yml

# The archive alone cannot show that its newest files are missing.
- name: Ask a node how much has been archived
  replicad.cluster.cluster_info:
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
  delegate_to: "{{ groups['replicad_reachable'] | default([inventory_hostname]) | first }}"
  register: _replicad_drill_status
  failed_when: false
  when: backup is not defined and 'replicad_reachable' in groups and not replicad_restore_before | int

- name: Restore the archive
  ansible.builtin.include_role:
    name: replicad.cluster.replicad_archive
    tasks_from: read
  vars:
    _replicad_archive_action: drill
  when: backup is not defined and not ansible_check_mode

- name: Restore the backup with the controller's replicad-cli
  replicad.cluster.cli:
    arguments: >-
      {{ ['restore', '--drill', _replicad_restore_path]
         + _replicad_restore_evidence.items() | map('join', '=') | map('regex_replace', '^', '--')
         + ([] if _replicad_restore_evidence else _replicad_policy_files[-1:] | map('regex_replace', '^', '--policy='))
         + (['--orders', _replicad_orders_file] if _replicad_orders_file is exists else [])
         + replicad_preflight.erasure_keys | map('regex_replace', '^', '--erasure-key=')
         + replicad_fleet_dir | replicad.cluster.public_keys | map('regex_replace', '^', '--node-key=')
         + (['--all-signatures'] if replicad_restore_all_signatures | bool else [])
         + (['--unproved'] if replicad_restore_unproved | bool else []) }}
    read_only: true
    success_codes: [0]
  register: _replicad_backup_drill
  when: backup is defined and not ansible_check_mode
  delegate_to: localhost
  become: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword

- name: Check that the archive is complete
  ansible.builtin.assert:
    that: _replicad_archive.size >= _replicad_positions | max | default(0)
    success_msg: "{{ 'The archive is complete' if _replicad_positions else 'No master has confirmed that the archive is complete' }}"
    fail_msg: >-
      The archive ends at offset {{ _replicad_archive.size }}, but the archiver has stored {{ _replicad_positions | join }}
      records, so files are missing. Find out who deleted them, and restart replicad-archive to rebuild them
  vars:
    _replicad_positions: >-
      {{ _replicad_drill_status.master.consumers | default([], true)
         | selectattr('name', 'eq', replicad_archive_consumer | default('archive')) | map(attribute='position') }}
  register: _replicad_completeness
  when: backup is not defined and not ansible_check_mode

- name: Remember the result
  ansible.builtin.set_fact:
    _replicad_result: >-
      {{ backup | default(inventory_hostname) }}:
      Restored and verified {{ _replicad_drill | replicad.cluster.describe_end }} in {{ _replicad_drill.took_s | round(1) }}
      seconds. The newest record is {{ '%dh %dm' | format(_replicad_drill.age_ms // 3600000, _replicad_drill.age_ms // 60000 % 60) }} old.
      {% if backup is not defined %}{{ _replicad_completeness.msg }}{% endif %}
  vars:
    _replicad_drill: "{{ _replicad_backup_drill.objects[0] if backup is defined else _replicad_archive }}"
  when: not ansible_check_mode

- name: Show the warnings
  ansible.builtin.debug:
    msg: "{{ _replicad_notes }}"
  vars:
    _replicad_notes: "{{ (_replicad_backup_drill if backup is defined else _replicad_archive).notes }}"
  when: not ansible_check_mode and _replicad_notes != []

- name: Check that restore would accept the archive's keys
  ansible.builtin.assert:
    that: not _replicad_archive.retired_keys
    quiet: true
    fail_msg: >-
      Only keys that have since been replaced verify the archive, so its newest files are missing or not written yet. Run
      systemctl start replicad-archive-verify on {{ inventory_hostname }}, and repeat the drill
  when: backup is not defined and not ansible_check_mode
