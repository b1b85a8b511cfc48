---
argument_specs:
  main:
    short_description: Install and configure a worker
    description: Accepts the same variables as the replicad role.
    options: {}
