---
- name: Show the client connection settings
  ansible.builtin.debug:
    msg: "{{ replicad_lines + groups | replicad.cluster.gateways(hostvars) | map('regex_replace', '(.+)', replicad_page) }}"
  run_once: true
  vars:
    replicad_lines:
      - To use replicad-cli or the library on this machine, run
      - export REPLICAD_ADDRESS={{ replicad_addresses | join(',') | quote }}
      - export REPLICAD_CA={{ (replicad_fleet_dir ~ '/ca.crt') | quote }}
      - export AUTH_TOKEN=$({{ replicad_reader }} {{ replicad_operator_token_file | quote }})
      - This token has full access. Create a separate one for each program with replicad_tokens and replicad.cluster.tokens.
    replicad_page: The HTTP API and the web UI are at https://\1/
    replicad_reader: "{{ 'ansible-vault view' if replicad_operator_token_file | replicad.cluster.is_encrypted else 'cat' }}"
