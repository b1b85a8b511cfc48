---
# Back up under load, lose all nodes and restore. Shared settings: .config/molecule/config.yml
scenario:
  name: backup
