---
argument_specs:
  main:
    short_description: Install and configure a master
    description: Accepts the same variables as the replicad role.
    options: {}
