---
# Run the archive module's _replicad_archive_action, and register the result as _replicad_archive. Requires the replicad
# role's variables. It trusts only the controller, because the host may be new.
- name: Read the archive # noqa: var-naming[no-role-prefix]
  replicad.cluster.archive:
    action: "{{ _replicad_archive_action }}"
    target: "{{ replicad_archive_target }}"
    consumer: "{{ replicad_archive_consumer }}"
    cluster: "{{ replicad_cluster }}"
    variables: "{{ replicad_archive_environment }}"
    erasure_keys: "{{ replicad_preflight.erasure_keys }}"
    policies: "{{ query('ansible.builtin.file', *_replicad_policy_files, rstrip=false) }}"
    public_keys: "{{ replicad_fleet_dir | replicad.cluster.public_keys }}"
    before: "{{ replicad_restore_before | int or omit }}"
    all_signatures: "{{ replicad_restore_all_signatures }}"
    temp_dir: "{{ replicad_backup_space }}"
    out: "{{ _replicad_archive_out | default(omit) }}"
  register: _replicad_archive
