---
# Check scheduled imports from a bucket and a directory, from their deployment to a restore.
# Shared settings: .config/molecule/config.yml
ansible:
  playbooks:
    prepare: prepare.yml
scenario:
  name: imports
  test_sequence: [destroy, create, prepare, converge, side_effect, verify, destroy]
