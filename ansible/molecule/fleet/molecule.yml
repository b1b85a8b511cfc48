---
# Operator mistakes that the preflight check must catch, and the recoveries that it must allow. Shared settings:
# .config/molecule/config.yml
ansible:
  playbooks:
    create: ../upgrade/create.yml
scenario:
  name: fleet
  test_sequence: [destroy, create, converge, side_effect, destroy]
