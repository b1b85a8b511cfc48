---
# These variables are documented in meta/argument_specs.yml.
replicad_archive_target: /var/lib/replicad-archive
replicad_archive_consumer: archive
replicad_archive_every: 1h
replicad_archive_lock: ""
replicad_archive_verify_on: weekly
replicad_archive_verify_from: 0
replicad_archive_verify_keep: ""
replicad_archive_environment: {}
replicad_archive_heartbeat_url: ""
replicad_archive_exporter: "{{ groups['replicad_scrapers'] | default([]) != [] }}"

# Pipelining cuts the SSH operations per task from three to one. It is set here so that no ansible.cfg is required.
ansible_pipelining: true # noqa: var-naming[no-role-prefix]
