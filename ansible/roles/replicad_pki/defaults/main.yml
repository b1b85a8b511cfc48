---
# These variables are documented in meta/argument_specs.yml.
replicad_pki_dir: "{{ replicad_fleet_dir | default(inventory_dir ~ '/fleet') }}"
replicad_pki_ca_certificate: ""
replicad_pki_ca_name: "{{ replicad_cluster | default('replicad') }} CA"
replicad_pki_ca_days: 3650
