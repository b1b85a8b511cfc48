---
# Descriptions: meta/argument_specs.yml
replicad_journal_url: >-
  {{ ('https://' ~ (replicad_journal_gateways | random(seed=inventory_hostname))) if replicad_journal_gateways else '' }}
replicad_journal_ca: "{{ replicad_journal_fleet_dir }}/ca.crt"
