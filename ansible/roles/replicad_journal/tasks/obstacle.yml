---
# Set _replicad_journal_obstacle to the reason why the playbook must skip this host, or to "".
- name: Look for a reason to skip the host
  ansible.builtin.set_fact:
    _replicad_journal_obstacle: >-
      {{ 'it is unreachable' if 'error' in replicad_host
         else 'there is no gateway' if not replicad_journal_url
         else 'it has not been set up' if _replicad_journal_token_file is not exists and not ansible_check_mode
         else '' }}

- name: Remember the skipped host # noqa: var-naming[no-role-prefix]
  ansible.builtin.set_fact:
    _replicad_warnings: >-
      {{ _replicad_warnings | default([])
         + ['The journal of %s may not arrive, because %s. Run replicad.cluster.deploy when that has changed'
            | format(inventory_hostname, _replicad_journal_obstacle)] }}
  when: _replicad_journal_obstacle != ''
