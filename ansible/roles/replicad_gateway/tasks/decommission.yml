---
# Remove the gateway from this host; with replicad_decommission_purge also its key and settings.
- name: Remove the gateway
  vars:
    replicad_gateway_purges: "{{ replicad_decommission_purge | default('') == replicad_cluster | default('replicad') }}"
  block:
    - name: Remove the packages
      ansible.builtin.apt:
        name: [replicad-gateway, python3-replicad]
        state: absent
        purge: "{{ replicad_gateway_purges }}"
        lock_timeout: 60

    - name: Remove the package source, and with a purge the key
      ansible.builtin.file:
        path: "{{ replicad_gateway_file }}"
        state: absent
      loop: >-
        {{ ['/etc/apt/sources.list.d/replicad.sources', '/etc/apt/keyrings/replicad.asc']
           + ([replicad_gateway_dir] if replicad_gateway_purges else []) }}
      loop_control:
        loop_var: replicad_gateway_file
