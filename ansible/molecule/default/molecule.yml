---
# Deploy three nodes and a gateway for two teams, then check that the README's commands work and are idempotent.
# Shared settings: .config/molecule/config.yml
scenario:
  name: default
