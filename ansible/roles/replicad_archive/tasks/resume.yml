---
# The archiver waits for an admin to reset its consumer if its target is empty, or if the log has a new history.
- name: Look for the archive on a replaced host
  ansible.builtin.find:
    paths: "{{ replicad_archive_target }}"
    patterns: [_keys, log=*]
    file_type: directory
  register: _replicad_archive_traces
  when: _replicad_archive_is_replaced and not _replicad_archive_is_bucket

- name: Reset the consumer
  vars:
    _replicad_archive_is_gone: "{{ _replicad_archive_traces.matched | default(1) == 0 }}"
    _replicad_archive_state: "{{ _replicad_archive_consumers.objects | selectattr('name', 'eq', replicad_archive_consumer) | first }}"
    _replicad_archive_position: "{{ [_replicad_archive_state.position, _replicad_archive_state.begin] | max }}"
  module_defaults:
    replicad.cluster.cli:
      addresses: "{{ _replicad_addresses }}"
      token: "{{ replicad_operator_token }}"
      success_codes: [0]
  when: _replicad_archive_is_gone or _replicad_has_new_history | default(false)
  block:
    - name: Read the consumer's position
      replicad.cluster.cli:
        arguments: [consumers]
        read_only: true
      delegate_to: "{{ _replicad_archive_admin_host }}"
      register: _replicad_archive_consumers

    - name: Confirm the new history, or start a new archive
      replicad.cluster.cli:
        arguments:
          - consumers
          - reset
          - "{{ replicad_archive_consumer }}"
          - --to={{ 'start' if _replicad_archive_is_gone else _replicad_archive_position }}
      delegate_to: "{{ _replicad_archive_admin_host }}"

    - name: Remember that the old archive is missing # noqa: var-naming[no-role-prefix]
      ansible.builtin.set_fact:
        _replicad_warnings: "{{ _replicad_warnings | default([]) + [_replicad_archive_warning] }}"
      vars:
        _replicad_archive_warning: >-
          {{ replicad_archive_target }} on {{ inventory_hostname }} was empty, so the archiver starts over. The new archive
          lacks any records that retention has deleted
      when: _replicad_archive_is_gone and _replicad_archive_position > 0
