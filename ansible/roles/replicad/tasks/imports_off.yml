---
# Remove all of the host's scheduled imports, and the packages that only they needed.
- name: Remove the imports
  replicad.cluster.imports:
    remove: "{{ replicad_preflight.imports[inventory_hostname] }}"

- name: Remove the packages of the imports
  replicad.cluster.packages:
    names: >-
      {{ ([] if 'replicad' in replicad_host.unpacked or 'auditors' in replicad_host.clients else ['replicad-cli'])
         + ([] if 'archivers' in replicad_host.clients else ['replicad-archive']) }}
    state: "{{ 'purged' if replicad_decommission_purge == replicad_cluster else 'absent' }}"
