---
# Follow docs/operate/single-host.md. The inventory and the commands are read from that page.
# Shared settings: .config/molecule/config.yml
ansible:
  playbooks:
    prepare: prepare.yml
scenario:
  name: single
  test_sequence: [destroy, create, prepare, converge, side_effect, verify, destroy]
