---
# These variables are documented in meta/argument_specs.yml.
replicad_auditor_keep: ""
replicad_auditor_erased: ""
replicad_auditor_accept: []
replicad_auditor_heartbeat_url: ""
replicad_auditor_exporter: "{{ groups['replicad_scrapers'] | default([]) != [] }}"

# Pipelining cuts the SSH operations per task from three to one. It is set here so that no ansible.cfg is required.
ansible_pipelining: true # noqa: var-naming[no-role-prefix]
