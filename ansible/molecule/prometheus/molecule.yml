---
# Write the Prometheus files to a local directory and check them with promtool. No hosts are booted.
# Shared settings: .config/molecule/config.yml
ansible:
  playbooks:
    prepare: prepare.yml
scenario:
  name: prometheus
  # Without destroy, Molecule would skip prepare in the next run.
  test_sequence: [destroy, prepare, converge, idempotence, verify, destroy]
