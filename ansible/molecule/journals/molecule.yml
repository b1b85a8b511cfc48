---
# Check that three hosts deliver their journals despite a full disk, a five-minute gateway outage and a reboot.
# Shared settings: .config/molecule/config.yml
scenario:
  name: journals
