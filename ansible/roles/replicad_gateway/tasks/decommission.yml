---
# Remove the gateway from this host. With replicad_decommission_purge, also delete its key and settings.
- name: Remove the gateway
  vars:
    replicad_gateway_purges: "{{ replicad_decommission_purge | default('') == replicad_cluster | default('replicad') }}"
  block:
    - name: Remove the packages
      replicad.cluster.packages:
        names: [replicad-gateway]
        state: "{{ 'purged' if replicad_gateway_purges else 'absent' }}"

    - name: Remove the package source and, when purging, the key
      ansible.builtin.file:
        path: "{{ replicad_gateway_file }}"
        state: absent
      loop: >-
        {{ ['/etc/apt/sources.list.d/replicad.sources', '/etc/apt/keyrings/replicad.asc']
           + ([_replicad_gateway_dir] if replicad_gateway_purges else []) }}
      loop_control:
        loop_var: replicad_gateway_file
