---
# Three hosts send their journals through a full disk, five minutes without a gateway, and a reboot. Shared settings:
# .config/molecule/config.yml
scenario:
  name: journals
