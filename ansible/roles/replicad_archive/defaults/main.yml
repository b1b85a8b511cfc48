---
# Descriptions: meta/argument_specs.yml
replicad_archive_target: /var/lib/replicad-archive
replicad_archive_consumer: archive
replicad_archive_every: 1h
replicad_archive_lock: ""
replicad_archive_verify_on: weekly
replicad_archive_verify_from: 0
replicad_archive_environment: {}

# Saves two of three SSH calls of each task. The playbooks do not depend on an ansible.cfg for this.
ansible_pipelining: true # noqa: var-naming[no-role-prefix]
