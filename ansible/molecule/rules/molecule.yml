---
# A single node turns its own journal into notifications. Shared settings: .config/molecule/config.yml
ansible:
  playbooks:
    prepare: prepare.yml
scenario:
  name: rules
  test_sequence: [destroy, create, prepare, converge, side_effect, verify, destroy]
