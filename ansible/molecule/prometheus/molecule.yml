---
# Write the files for Prometheus into a directory of this machine, and check them with promtool. Boots no hosts. Shared
# settings: .config/molecule/config.yml
ansible:
  playbooks:
    prepare: prepare.yml
scenario:
  name: prometheus
  test_sequence: [prepare, converge, idempotence, verify]
