---
# Two clusters send heartbeats to a real HTTP server. Shared settings: .config/molecule/config.yml
ansible:
  playbooks:
    prepare: prepare.yml
scenario:
  name: heartbeat
  test_sequence: [destroy, create, prepare, converge, side_effect, verify, destroy]
