---
# Deploy three nodes and a gateway for two teams, and check that deploy.yml is idempotent.
# Shared settings: .config/molecule/config.yml
scenario:
  name: default
  test_sequence: [destroy, create, converge, idempotence, verify, destroy]
