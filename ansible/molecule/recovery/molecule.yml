---
# The loss of one, two and all three hosts. Shared settings: .config/molecule/config.yml
scenario:
  name: recovery
  test_sequence: [destroy, create, converge, side_effect, destroy]
