---
# Deploy nodes, gateways and archivers on bare Debian 11, 12 and 13 hosts that have no route out.
# Shared settings: .config/molecule/config.yml
ansible:
  playbooks:
    prepare: prepare.yml
scenario:
  name: offline
  test_sequence: [destroy, create, prepare, converge, verify, destroy]
