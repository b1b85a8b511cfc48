---
# Turn retention on, and replace a host after the log has lost its first records. Shared settings:
# .config/molecule/config.yml
scenario:
  name: retention
