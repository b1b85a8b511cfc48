---
# Revoke the TLS keys that are no longer in use. Run this on all nodes at once, after they have loaded their new keys.
- name: Find the key that the node uses
  ansible.builtin.import_tasks: inspect.yml

- name: Record the revoked TLS keys
  replicad.cluster.tls_keys:
    directory: "{{ replicad_fleet_dir }}"
  run_once: true
  register: _replicad_tls_keys

- name: Reject the revoked TLS keys
  replicad.cluster.configure:
    revoked_tls_keys: "{{ _replicad_tls_keys.revoked }}"
    reload: true
  throttle: 1 # each node reconnects to its peers
  when: _replicad_tls_keys.revoked != []
