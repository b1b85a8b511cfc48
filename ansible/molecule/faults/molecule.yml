---
# Deploy to bare hosts, inject process crashes, power failures, reboots and a rollback, then decommission.
# Shared settings: .config/molecule/config.yml
ansible:
  playbooks:
    prepare: prepare.yml
scenario:
  name: faults
  test_sequence: [destroy, create, prepare, converge, side_effect, verify, destroy]
