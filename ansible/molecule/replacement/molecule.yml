---
# Seed a replaced host and a wiped node while a client posts. Shared settings: .config/molecule/config.yml
scenario:
  name: replacement
