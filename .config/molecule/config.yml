---
# What all scenarios in ansible/molecule share; Molecule finds it by its place in the repository. A scenario's own
# molecule.yml is merged over it.
prerun: false
dependency:
  name: galaxy
  enabled: false
driver:
  name: default
ansible:
  executor:
    backend: ansible-playbook
    args:
      ansible_playbook:
        - --inventory=${MOLECULE_PROJECT_DIRECTORY}/molecule/shared/inventory/
        - --inventory=${MOLECULE_SCENARIO_DIRECTORY}/inventory/
  env:
    ANSIBLE_COLLECTIONS_PATH: ${MOLECULE_PROJECT_DIRECTORY}/.config
    # A scenario runs up to fifteen playbooks: the hosts' facts are gathered once.
    ANSIBLE_GATHERING: smart
    ANSIBLE_CACHE_PLUGIN: jsonfile
    ANSIBLE_CACHE_PLUGIN_CONNECTION: ${MOLECULE_EPHEMERAL_DIRECTORY}/facts
  cfg:
    # Repeated from ansible.cfg, which Molecule does not read.
    defaults:
      callback_result_format: yaml
      interpreter_python: /usr/bin/python3
      forks: 6
      internal_poll_interval: 0.01 # with the default of 1 ms, a waiting controller takes processor time from the hosts
      host_key_checking: false
    connection:
      pipelining: true
    ssh_connection:
      # A host that lost its power does not say so: its old connection is given up within these 6 s.
      ssh_args: >-
        -o ControlMaster=auto -o ControlPersist=60s -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR
        -o ServerAliveInterval=2 -o ServerAliveCountMax=3
  playbooks:
    create: ../shared/create.yml
    destroy: ../shared/destroy.yml
    converge: converge.yml
    side_effect: side_effect.yml
    verify: verify.yml
scenario:
  # There is no idempotence step, because the default scenario's side effect checks that with the README's command.
  test_sequence: [destroy, create, converge, side_effect, verify, destroy]
