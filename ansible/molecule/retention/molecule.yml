---
# Enable retention, and replace a host after the oldest records have been deleted.
# Shared settings: .config/molecule/config.yml
scenario:
  name: retention
