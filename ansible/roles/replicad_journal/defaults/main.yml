---
# These variables are documented in meta/argument_specs.yml.
replicad_journal_url: >-
  {{ ('https://' ~ (_replicad_journal_gateways | random(seed=inventory_hostname))) if _replicad_journal_gateways else '' }}
replicad_journal_ca: "{{ _replicad_journal_fleet_dir }}/ca.crt"
replicad_journal_resend: false

# Pipelining cuts the SSH operations per task from three to one. It is set here so that no ansible.cfg is required.
ansible_pipelining: true # noqa: var-naming[no-role-prefix]
