---
# Two archivers, on a node and on a host of its own, continue after a reboot. Shared settings: .config/molecule/config.yml
scenario:
  name: archive
