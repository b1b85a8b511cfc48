---
# Hosts excluded with --limit may be down, so the playbook does not wait for them.
replicad_master_deployed: "{{ replicad_peers | selectattr('host', 'in', replicad_master_hosts) }}"
replicad_master_hosts: >-
  {{ groups['replicad'] | map('extract', hostvars) | selectattr('replicad_in_this_run', 'defined')
     | map(attribute='inventory_hostname') }}
replicad_master_concern: "{{ 'all' if replicad_master_deployed | length == replicad_peers | length else 'majority' }}"
replicad_master_text: >-
  deployed by Ansible: cluster {{ replicad_cluster }}, replicad {{ replicad_installed_version }},
  nodes {{ replicad_peers | map(attribute='name') | join(', ') }}
