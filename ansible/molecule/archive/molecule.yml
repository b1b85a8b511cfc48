---
# Check that two archivers, one on a node and one on a dedicated host, erase a record and resume after a reboot.
# Shared settings: .config/molecule/config.yml
scenario:
  name: archive
