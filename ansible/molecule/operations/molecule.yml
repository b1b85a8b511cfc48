---
# Run every playbook once, as an operator would. The other scenarios cover failures during these runs.
# Shared settings: .config/molecule/config.yml
ansible:
  playbooks:
    create: ../upgrade/create.yml
    prepare: prepare.yml
    verify: ../default/verify.yml
scenario:
  name: operations
  test_sequence: [destroy, create, prepare, converge, side_effect, verify, destroy]
