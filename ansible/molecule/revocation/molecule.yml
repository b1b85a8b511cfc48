---
# Certificate lifetimes, and a replaced host that comes back. Shared settings: .config/molecule/config.yml
scenario:
  name: revocation
  test_sequence: [destroy, create, converge, side_effect, destroy]
