---
# Internal variables. Do not set them.
replicad_packages: "{{ ['python3-replicad', 'replicad', 'replicad-cli'] + replicad_more_packages | default([]) }}"

replicad_config_file: /etc/replicad.yaml
replicad_key_file: /etc/replicad/node.key
replicad_tls_key_file: /etc/replicad/tls.key
replicad_tls_certificate_file: /etc/replicad/tls.crt
replicad_ca_file: /etc/replicad/ca.crt
replicad_tokens_file: /etc/replicad/tokens.yaml

# All nodes of the cluster, including hosts that are down or excluded with --limit.
replicad_peers: "{{ groups | replicad.cluster.peers(hostvars, replicad_fleet_dir) }}"
replicad_peers_unknown: "{{ replicad_peers | rejectattr('public_key') | map(attribute='name') }}"
# The node that add_worker.yml or remove_worker.yml changes.
replicad_change_node: "{{ hostvars[worker].replicad_node | default(worker) }}"
replicad_own_address: "{{ replicad_address | replicad.cluster.bracketed }}:{{ replicad_port }}"

# Whether check mode runs on a host without packages. Steps that need the packages are skipped there.
replicad_lacks_packages: "{{ ansible_check_mode and (replicad_missing_packages | default([])) != [] }}"

replicad_metrics_listen: "{{ replicad_metrics_listen_address | replicad.cluster.bracketed }}:{{ replicad_metrics_port }}"
replicad_metrics_on_network: "{{ replicad_metrics_listen_address | replicad.cluster.on_network }}"

replicad_operator_token: "{{ lookup('ansible.builtin.file', replicad_operator_token_file) | trim }}"
# The lookup creates its file at the first use.
replicad_archiver_token: >-
  rpcd_{{ lookup('ansible.builtin.password', replicad_fleet_dir ~ '/archiver.secret', length=43, chars=['ascii_letters', 'digits']) }}

replicad_config:
  cluster: "{{ replicad_cluster }}"
  node: "{{ replicad_node }}"
  role: "{{ replicad_role }}"
  listen: "{{ replicad_listen_address | replicad.cluster.bracketed }}:{{ replicad_port }}"
  data_dir: "{{ replicad_data_dir }}"
  key: "{{ replicad_key_file }}"
  tokens_file: "{{ replicad_tokens_file }}"
  tls: >-
    {{ {'certificate': replicad_tls_certificate_file, 'key': replicad_tls_key_file, 'ca': replicad_ca_file,
        'mutual_listen': (replicad_listen_address | replicad.cluster.bracketed) ~ ':' ~ replicad_mutual_port}
       | combine(replicad_tls_options) }}
  nodes: "{{ replicad_peers | replicad.cluster.config_entries }}"
# Keys that are written only if they are set.
replicad_config_options:
  former_nodes: "{{ replicad_former_nodes + (replicad_fleet_dir | replicad.cluster.removed_nodes) }}"
  failover: "{{ '' if replicad_failover == 'automatic' else replicad_failover }}"
  write_concern: "{{ replicad_write_concern }}"
  min_nodes: "{{ (replicad_min_nodes | int) if replicad_min_nodes is match('[0-9]+$') else replicad_min_nodes }}"
  limits: "{{ replicad_limits }}"
  timeouts: "{{ replicad_timeouts }}"
  log: "{{ replicad_log }}"
  retention: "{{ replicad_retention }}"
  search: "{{ replicad_search }}"
  reflection: "{{ replicad_reflection | bool }}"
  metrics: "{{ {'listen': replicad_metrics_listen} if replicad_metrics_listen_address else {} }}"
  audit: "{{ {'events': replicad_audit_events} if replicad_audit_events else {} }}"

# The status that was read last. replicad-cli has judged it; these only select from it.
replicad_nodes: "{{ replicad_status_result.objects | default([]) | replicad.cluster.complete_0_3 }}"
replicad_this_node: "{{ replicad_nodes | selectattr('node', 'eq', replicad_node) | first | default({}) }}"
replicad_current_master: >-
  {{ replicad_nodes | selectattr('reachable') | selectattr('role', 'eq', 'master') | sort(attribute='epoch') | last | default({}) }}
replicad_has_master: "{{ replicad_current_master.in_sync | default(false) }}"
replicad_voters: "{{ replicad_nodes | selectattr('voter') | map(attribute='node') }}"
replicad_voters_behind: "{{ replicad_nodes | selectattr('voter') | rejectattr('in_sync') }}"
replicad_is_new_cluster: >-
  {{ replicad_nodes[0].verdict.reason | default('') == 'new_cluster'
     and replicad_nodes | map(attribute='node') | sort == replicad_peers | map(attribute='name') | sort }}
replicad_status_text: >-
  {{ replicad_nodes[0].verdict.summary if replicad_nodes else replicad_status_result.error.message | default('no node answers') }};
  voters that are not in sync: {{ replicad_voters_behind | map(attribute='node') | join(', ') | default('none', true) }}

# The node's file in the fleet directory.
replicad_node_file: "{{ replicad_fleet_dir }}/nodes/{{ replicad_node }}.yml"
replicad_node_info: "{{ replicad_fleet_dir | replicad.cluster.fleet_node(replicad_node) }}"

# The result of replicad-cli backup, the file on the host, and the file on the controller.
replicad_backup_info: "{{ replicad_backup_result.objects | first }}"
replicad_backup_file: "{{ replicad_backup_info.file }}"
replicad_backup_destination: "{{ replicad_backup_dir }}/{{ replicad_backup_file | basename }}"
# One name per node, so that the next run overwrites an incomplete file.
replicad_backup_part: "{{ replicad_backup_dir }}/{{ replicad_cluster }}-{{ replicad_node }}.part"
# The checkpoint and the policy of each backup are kept apart from it, under its name with these suffixes.
replicad_checkpoint_dir: "{{ replicad_fleet_dir }}/checkpoints"
replicad_checkpoint_kinds: [checkpoint, policy]

# Records on the host which backup is being restored: its checksum and the new log id.
replicad_restore_marker: /etc/replicad/restore.sha256
replicad_restore_kept: "{{ replicad_checkpoint_dir }}/{{ backup | basename }}"
replicad_restore_evidence: >-
  {{ replicad_checkpoint_kinds if (replicad_restore_kept ~ '.checkpoint') is file else [] }}
replicad_restore_checksum: "{{ replicad_restore_file.stat.checksum }}"

# All current and former nodes.
replicad_fleet_nodes: >-
  {{ lookup('ansible.builtin.fileglob', replicad_fleet_dir ~ '/nodes/*.yml', wantlist=true)
     | map('basename') | map('regex_replace', '[.]yml$', '') }}

# Names in the certificate: the node's name for other nodes, the rest for clients.
replicad_tls_hosts: "{{ ([replicad_node, replicad_address, 'localhost'] + replicad_tls_names) | unique }}"
replicad_tls_common_name: "{{ replicad_node }}"
replicad_tls_usages: [serverAuth, clientAuth]
replicad_tls_owner: replicad
