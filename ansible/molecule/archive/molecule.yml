---
# Check that two archivers, one on a node and one on a dedicated host, resume after a reboot, and that an erasure
# reaches them and a node that was down, and survives a restore.
# Shared settings: .config/molecule/config.yml
scenario:
  name: archive
