---
# Internal variables. Do not set them.
_replicad_config_file: /etc/replicad.yaml
_replicad_key_file: /etc/replicad/node.key
_replicad_tls_key_file: /etc/replicad/tls.key
_replicad_tls_certificate_file: /etc/replicad/tls.crt

# All nodes of the cluster, including hosts that are down or excluded with --limit.
replicad_peers: "{{ groups | replicad.cluster.peers(hostvars, replicad_fleet_dir) }}"
_replicad_peers_unknown: "{{ replicad_peers | rejectattr('public_key') | map(attribute='name') }}"
_replicad_addresses: "{{ replicad_peers | map(attribute='address') }}"

# The node that looks for the journals' test lines, or "" if the play has none.
_replicad_checker: >-
  {{ groups['replicad_reachable'] | default([]) | select('in', ansible_play_hosts)
     | reject('eq', worker | default('')) | first | default('') }}

_replicad_other_hosts: "{{ groups['replicad'] | reject('in', ansible_play_batch) }}"

# A mistake in a variable must not stop a playbook that does not use it, such as a revocation or a backup.
_replicad_inventory_problems: >-
  {{ groups | replicad.cluster.group_problems
     + (_replicad_token_problems if _replicad_checks_tokens else [])
     + (replicad_peers | replicad.cluster.variable_problems(_replicad_checked) if _replicad_checks_variables else [])
     + (groups | replicad.cluster.heartbeat_problems(hostvars) if replicad_playbook | default('') in ['deploy', 'auditors'] else [])
     + (_replicad_timestamp_problems if _replicad_checks_variables else []) }}
_replicad_checks_tokens: "{{ 'replicad' in group_names and replicad_playbook | default('') != 'backup' }}"
_replicad_checks_variables: >-
  {{ _replicad_checks_tokens and replicad_playbook | default('') not in ['tokens', 'status', 'decommission'] }}
_replicad_token_problems: >-
  {{ replicad_tokens | replicad.cluster.principal_problems(
       groups['replicad'] | map('extract', hostvars) | map(attribute='replicad_tokens', default=[]))
     + groups | replicad.cluster.journal_problems(hostvars) }}
_replicad_timestamp_problems: >-
  {{ replicad_timestamp_urls | replicad.cluster.timestamp_problems(
       ca_file=replicad_timestamp_ca_file, proxy=replicad_timestamp_proxy,
       urls_by_host=groups['replicad'] | map('extract', hostvars) | map(attribute='replicad_timestamp_urls', default=[])) }}
_replicad_checked:
  node: "{{ replicad_node }}"
  failover: "{{ replicad_failover }}"
  seed: "{{ replicad_seed }}"
  fleet_dir: "{{ replicad_fleet_dir }}"
  port: "{{ replicad_port }}"
  mutual_port: "{{ replicad_mutual_port }}"
  tls_certificate: "{{ replicad_tls_certificate }}"
  tls_key: "{{ replicad_tls_key }}"
  tls_days: "{{ replicad_tls_days }}"
  firewall_has_metrics: "{{ replicad_firewall | bool and _replicad_metrics_on_network }}"
  metrics_networks: "{{ replicad_metrics_networks }}"
  sources: "{{ ansible_inventory_sources }}"
  ignored: "{{ lookup('ansible.builtin.config', 'INVENTORY_IGNORE_PATTERNS') }}"

# Derived from replicad_host, which tasks/inspect.yml registers.
_replicad_package_plan: >-
  {{ replicad_host | replicad.cluster.package_plan(
       group_names + replicad_implied_groups | default([]), deb_dir=replicad_deb_dir, version=replicad_package_version,
       state=replicad_package_state, any_system=replicad_any_system | bool) }}
# True in check mode if the packages are not installed yet. Steps that need them are then skipped.
_replicad_lacks_packages: "{{ ansible_check_mode and _replicad_package_plan.missing != [] }}"

# Used by remove_worker.yml: the node being removed, the host that coordinates the change,
# and the nodes in that host's configuration.
_replicad_change_node: "{{ hostvars[worker].replicad_node | default(worker) }}"
_replicad_leading_host: "{{ groups | replicad.cluster.leading_host(hostvars, worker) }}"
_replicad_running_nodes: "{{ hostvars[_replicad_leading_host].replicad_host.config | replicad.cluster.node_names }}"
_replicad_majority: "{{ 'preferred' if replicad_roll_anyway | bool else 'required' }}"
_replicad_deploy_majority: "{{ 'ignored' if replicad_roll_anyway | bool else 'preserved' }}"

_replicad_metrics_listen: "{{ replicad_metrics_listen_address | replicad.cluster.bracketed }}:{{ replicad_metrics_port }}"
_replicad_metrics_on_network: "{{ replicad_metrics_listen_address | replicad.cluster.on_network }}"

# Check mode does not create the CA or the operator token for a new cluster.
_replicad_ca: >-
  {{ '' if ansible_check_mode and (replicad_fleet_dir ~ '/ca.crt') is not exists
     else lookup('ansible.builtin.file', replicad_fleet_dir ~ '/ca.crt', rstrip=false) }}
replicad_operator_token: >-
  {{ 'rpcd_NEW' if ansible_check_mode and replicad_operator_token_file is not exists
     else lookup('ansible.builtin.file', replicad_operator_token_file) | trim }}
_replicad_archiver_secret: "{{ replicad_fleet_dir }}/archiver.secret"
_replicad_issuer_cas: "{{ replicad_tokens | replicad.cluster.issuer_cas }}"
_replicad_has_archiver_token: "{{ groups['replicad_archivers'] | default([]) != [] and _replicad_archiver_secret is exists }}"
_replicad_archiver_token: "rpcd_{{ lookup('ansible.builtin.file', _replicad_archiver_secret) | trim }}"
_replicad_auditor_hosts: "{{ groups['replicad_auditors'] | default([]) }}"
_replicad_auditor_token_file: "{{ replicad_fleet_dir }}/auditor.token"
_replicad_has_auditor_token: "{{ _replicad_auditor_hosts != [] and _replicad_auditor_token_file is exists }}"

# One node sends the heartbeats, because they must stop anyway if it fails.
_replicad_sends_heartbeats: "{{ replicad_heartbeat_url is truthy and inventory_hostname == replicad_peers[0].host }}"
_replicad_heartbeat_token_file: "{{ replicad_fleet_dir }}/heartbeat.token"
_replicad_heartbeat_gateways: >-
  {{ groups | replicad.cluster.gateway_urls(hostvars, inventory_hostname) | combine(replicad_heartbeat_gateways) }}

# One node runs the rules, because each runner would send its own notifications.
_replicad_runs_rules: "{{ replicad_rules is truthy and inventory_hostname == replicad_peers[0].host }}"
_replicad_rules_file: "{{ [inventory_dir, replicad_rules | expanduser] | path_join }}"
_replicad_rules_token_file: "{{ replicad_fleet_dir }}/rules.token"

# The gateways' ID key, which is empty if the cluster does not have one.
_replicad_id_key_file: "{{ replicad_fleet_dir }}/id.key"
_replicad_id_key: "{{ lookup('ansible.builtin.file', _replicad_id_key_file) | trim if _replicad_id_key_file is exists else '' }}"

# The copies that `replicad-cli erase` saves.
_replicad_orders_file: "{{ replicad_fleet_dir }}/erasure.orders"

_replicad_config:
  cluster: "{{ replicad_cluster }}"
  node: "{{ replicad_node }}"
  role: "{{ replicad_role }}"
  listen: "{{ replicad_listen_address | replicad.cluster.bracketed }}:{{ replicad_port }}"
  data_dir: "{{ replicad_data_dir }}"
  key: "{{ _replicad_key_file }}"
  tokens_file: /etc/replicad/tokens.yaml
  tls: >-
    {{ {'certificate': _replicad_tls_certificate_file, 'key': _replicad_tls_key_file, 'ca': '/etc/replicad/ca.crt',
        'mutual_listen': (replicad_listen_address | replicad.cluster.bracketed) ~ ':' ~ replicad_mutual_port}
       | combine(replicad_tls_options) }}
  nodes: "{{ replicad_peers | replicad.cluster.config_entries }}"
# Keys that are written only if they are set.
_replicad_config_options:
  former_nodes: "{{ replicad_former_nodes + (replicad_fleet_dir | replicad.cluster.removed_nodes) }}"
  failover: "{{ '' if replicad_failover == 'automatic' else replicad_failover }}"
  write_concern: "{{ replicad_write_concern }}"
  min_nodes: "{{ (replicad_min_nodes | int) if replicad_min_nodes is match('[0-9]+$') else replicad_min_nodes }}"
  limits: "{{ replicad_limits }}"
  timeouts: "{{ replicad_timeouts }}"
  log: "{{ replicad_log }}"
  retention: "{{ replicad_retention }}"
  search: "{{ replicad_search }}"
  id_key_fingerprint: "{{ _replicad_id_key | replicad.cluster.id_key_fingerprint }}"
  reflection: "{{ replicad_reflection | bool }}"
  metrics: "{{ {'listen': _replicad_metrics_listen} if replicad_metrics_listen_address else {} }}"
  audit: "{{ {'events': replicad_audit_events} if replicad_audit_events else {} }}"
  timestamps: "{{ {'urls': replicad_timestamp_urls, 'ca_file': '/etc/replicad/tsa.pem'} if replicad_timestamp_urls else {} }}"

# The node's record in the fleet directory.
_replicad_node_info: "{{ replicad_fleet_dir | replicad.cluster.fleet_node(replicad_node) }}"

# Resolve command-line paths against the current directory. Modules would resolve them relative to the playbook.
_replicad_backup_path: "{{ replicad_backup_dir | expanduser | realpath }}"
_replicad_restore_path: >-
  {{ backup | default(_replicad_backup_path ~ '/' ~ replicad_cluster ~ '-archive.restore') | expanduser | realpath }}

# The result of replicad-cli backup, the file on the host, and the file on the controller.
_replicad_backup_info: "{{ replicad_backup_result.objects | first }}"
_replicad_backup_file: "{{ _replicad_backup_info.file }}"
_replicad_backup_destination: "{{ _replicad_backup_path }}/{{ _replicad_backup_file | basename }}"
# One name per node, so that the next run overwrites an incomplete file.
_replicad_backup_part: "{{ _replicad_backup_path }}/{{ replicad_cluster }}-{{ replicad_node }}.part"
# Each backup's checkpoint and policy are stored separately from it, under the backup's file name plus these suffixes.
_replicad_checkpoint_dir: "{{ replicad_fleet_dir }}/checkpoints"
_replicad_checkpoint_kinds: [checkpoint, policy]

# Marker file on the host for a restore in progress. It contains the backup's checksum and the new log ID.
_replicad_restore_marker: /etc/replicad/restore.sha256
_replicad_restore_kept: "{{ _replicad_checkpoint_dir }}/{{ _replicad_restore_path | basename }}"
# The files that the backup is verified against, by the name of their replicad-cli option.
_replicad_restore_evidence: >-
  {{ ({'checkpoint': _replicad_restore_kept ~ '.checkpoint', 'policy': _replicad_restore_kept ~ '.policy'}
      if (_replicad_restore_kept ~ '.checkpoint') is file else {})
     | combine({'policy': replicad_restore_policy | expanduser | realpath} if replicad_restore_policy else {}) }}
_replicad_restore_checksum: "{{ replicad_restore_file.stat.checksum | default('') }}"

# The policies that may verify an archive, and the result of tasks/inspect_archive.yml by host.
_replicad_policy_files: >-
  {{ (replicad_fleet_dir | replicad.cluster.saved_policies if backup is defined or not replicad_restore_policy else [])
     or [replicad_restore_policy] | select | map('expanduser') | map('realpath') }}
_replicad_ignored_archives: "{{ replicad_ignore_archives | replicad.cluster.host_list }}"
_replicad_archivers: "{{ groups['replicad_archivers'] | default([]) | reject('in', _replicad_ignored_archives) }}"
_replicad_archives: >-
  {{ dict(_replicad_archivers | zip(_replicad_archivers | map('extract', hostvars)
          | map(attribute='_replicad_archive', default={'problem': 'its host is unreachable or not in this run'}))) }}

# The directory in which the node replicad_seed_sender keeps a temporary copy of its log.
_replicad_seed_space: "{{ hostvars[replicad_seed_sender.host].replicad_backup_space | default(replicad_backup_space) }}"

# All current and former nodes.
_replicad_fleet_nodes: >-
  {{ lookup('ansible.builtin.fileglob', replicad_fleet_dir ~ '/nodes/*.yml', wantlist=true)
     | map('basename') | map('regex_replace', '[.]yml$', '') }}

# Names in the certificate. Peers verify the node name, and clients use the others.
_replicad_tls_hosts: "{{ ([replicad_node, replicad_address, 'localhost'] + replicad_tls_names) | unique }}"
_replicad_tls_common_name: "{{ replicad_node }}"
_replicad_tls_usages: [serverAuth, clientAuth]
_replicad_tls_owner: replicad
_replicad_tls_days: "{{ replicad_tls_days }}"
