---
# These variables are documented in meta/argument_specs.yml.

# Cluster and node.
replicad_cluster: replicad
replicad_node: "{{ inventory_hostname }}"
replicad_role: "{{ 'master' if inventory_hostname in groups['replicad_master'] | default([]) else 'worker' }}"
replicad_voter: true
replicad_priority: 1
replicad_failover: automatic
replicad_former_nodes: []

# Files on the controller.
replicad_fleet_dir: "{{ inventory_dir }}/fleet"
replicad_operator_token_file: "{{ replicad_fleet_dir }}/operator.token"

# Addresses.
replicad_address: "{{ ansible_host | default(inventory_hostname) }}"
replicad_port: 50052
replicad_mutual_port: 50152
replicad_listen_address: 0.0.0.0

# Packages.
replicad_deb_dir: ""
replicad_apt_uri: ""
replicad_apt_suite: stable
replicad_apt_components:
  - main
replicad_apt_key: ""
replicad_package_version: ""
replicad_package_state: present

# Certificates.
replicad_tls_certificate: ""
replicad_tls_key: ""
replicad_tls_names: []
replicad_tls_days: 0

# Clients.
replicad_tokens: []
replicad_imports: []

# Outside timestamps.
replicad_timestamp_urls: []
replicad_timestamp_ca_file: ""
replicad_timestamp_proxy: ""

# Erasure.
replicad_erasure: false
replicad_erasure_keys: []
replicad_revoked_erasure_keys: []

# Daemon configuration.
replicad_data_dir: /var/lib/replicad
replicad_write_concern: {}
replicad_min_nodes: ""
replicad_limits: {}
replicad_timeouts: {}
replicad_tls_options: {}
replicad_log: {}
replicad_retention: {}
replicad_search: {}
replicad_reflection: false
replicad_audit_events: []

# Firewall.
replicad_firewall: false
replicad_node_networks: []
replicad_client_networks: []
replicad_metrics_networks: []

# Timeouts in seconds.
replicad_ready_timeout: 120
replicad_sync_timeout: 600

# Rolling changes.
replicad_downgrade: false
replicad_roll_anyway: false
replicad_majority_timeout: 60

# Variables of your own whose names start with replicad_.
replicad_own_variables: []

# Preflight check overrides.
replicad_any_system: false
replicad_new_fleet: false
replicad_new_hosts: false
replicad_new_id_key: false
replicad_new_log: false
replicad_reinstate: []
replicad_rename_imports: false

# Monitoring.
replicad_metrics_listen_address: 127.0.0.1
replicad_metrics_port: 9469
replicad_heartbeat_url: ""
replicad_senders_heartbeat_url: ""
replicad_heartbeat_gateways: {}

# Rules and alerts.
replicad_rules: ""
replicad_rules_environment: {}
replicad_rules_heartbeat_url: ""

# Backups.
replicad_backup_dir: "{{ inventory_dir }}/backups"
replicad_backup_space: /var/tmp
replicad_backup_keep: 0
replicad_restore_policy: ""
replicad_restore_unproved: false
replicad_restore_without_orders: false
replicad_restore_all_signatures: false
replicad_restore_before: 0

# Recovery.
replicad_accept_data_loss: ""
replicad_ignore_archives: []
replicad_ignore_backups: false

# Seeding.
replicad_seed: auto
replicad_seed_index: true

# Decommissioning.
replicad_decommission_purge: ""

# Pipelining cuts the SSH operations per task from three to one. It is set here so that no ansible.cfg is required.
ansible_pipelining: true # noqa: var-naming[no-role-prefix]
