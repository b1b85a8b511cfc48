---
# A host without a role in the cluster.
replicad:
  hosts:
    log-9: {ansible_connection: local, ansible_host: 127.0.0.1, lab_release: bookworm}
