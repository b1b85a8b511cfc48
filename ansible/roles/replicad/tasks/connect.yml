---
- name: Show the client connection settings
  ansible.builtin.debug:
    msg: >-
      {{ replicad_lines + replicad_gateway_addresses | map('regex_replace', '(.+)', replicad_page)
         + replicad_checked_addresses | replicad.cluster.unreachable | map('regex_replace', '(.+)', replicad_warning) }}
  run_once: true
  vars:
    replicad_lines:
      - To use replicad-cli or the library on this machine, run
      - export REPLICAD_ADDRESS={{ _replicad_addresses | join(',') | quote }}
      - export REPLICAD_CA={{ (replicad_fleet_dir ~ '/ca.crt') | quote }}
      - export AUTH_TOKEN=$({{ replicad_reader }} {{ replicad_operator_token_file | quote }})
      - This token has full access. Create a separate one for each program with replicad_tokens and replicad.cluster.tokens.
    replicad_page: The HTTP API and the web UI are at https://\1/
    replicad_warning: WARNING - this machine cannot connect to \1. Check that the host is up, and the route and firewall.
    replicad_gateway_addresses: "{{ groups | replicad.cluster.gateways(hostvars) }}"
    replicad_checked_addresses: "{{ [] if ansible_check_mode else _replicad_addresses + replicad_gateway_addresses }}"
    replicad_reader: "{{ 'ansible-vault view' if replicad_operator_token_file | replicad.cluster.is_encrypted else 'cat' }}"
