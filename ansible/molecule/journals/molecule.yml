---
# Check that three hosts deliver their journals despite a full disk, a five-minute gateway outage and a reboot.
# Also check that queries count their real logins and sudo commands, but not forged ones.
# Shared settings: .config/molecule/config.yml
scenario:
  name: journals
