---
# Write the files for Prometheus into a directory of this machine, and check them with promtool. Boots no hosts. Shared
# settings: .config/molecule/config.yml
ansible:
  playbooks:
    prepare: prepare.yml
scenario:
  name: prometheus
  # Without destroy, Molecule would skip prepare in the next run.
  test_sequence: [destroy, prepare, converge, idempotence, verify, destroy]
