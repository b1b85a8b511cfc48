---
argument_specs:
  main:
    short_description: Install and run one replicad node
    description:
      - Everything that master and workers share. The roles replicad_worker and replicad_master add what they don't.
      - Each step is a task file of its own, for include_role with tasks_from; README.md has the list.
    options:
      replicad_cluster:
        description: >-
          Name of the cluster, the same on all nodes. It is part of every signature and cannot be changed later.
        type: str
        default: replicad
      replicad_node:
        description: >-
          Name of the node, 1 to 64 characters from a-z 0-9 . _ -, the first a letter or digit. Default is the host's
          name in the inventory. It cannot be changed later.
        type: str
      replicad_role:
        description: >-
          The node with the role master begins the log of a new cluster. Default is master for the host in the group
          master, else worker.
        type: str
        choices: [master, worker]
      replicad_voter:
        description: >-
          Whether the node counts for majorities. A node without a vote replicates the log and serves reads. Before
          you change this, see "Changing the nodes" in docs/understand/semantics.md.
        type: bool
        default: true
      replicad_priority:
        description: >-
          From 0 to 100. An election prefers the node with the highest priority. A node with 0 votes, but is never
          elected. Set it for each host in the inventory.
        type: int
        default: 1
      replicad_failover:
        description: >-
          With automatic, three or more voters elect a new master when the master fails. With manual, an operator
          promotes one, and the playbooks keep the master on the host in the replicad_master group.
        type: str
        choices: [automatic, manual]
        default: automatic
      replicad_former_nodes:
        description: >-
          Former masters that were removed without replicad.cluster.remove_worker. Their public keys are needed to
          verify the records that they signed.
        type: list
        elements: dict
        default: []
        options:
          name:
            description: Name of the node.
            type: str
            required: true
          keys:
            description: Its public keys, newest first.
            type: list
            elements: dict
            required: true
            options:
              public_key:
                description: The public line of the key.
                type: str
                required: true
              until:
                description: Offset up to which the key is valid.
                type: int
                required: true
      replicad_fleet_dir:
        description: >-
          Directory on the controller with ca.crt, ca.key, operator.token and the nodes' public keys. ca.key and
          operator.token are secret. Back it up. Default is the directory fleet beside the inventory.
        type: path
      replicad_operator_token_file:
        description: >-
          File on the controller with the operator's token. It is created if it does not exist, and may be encrypted
          with ansible-vault.
        type: path
      replicad_address:
        description: >-
          Host name or address at which clients and the other nodes reach this one. Default is ansible_host, else the
          host's name in the inventory.
        type: str
      replicad_port:
        description: Port for clients with a token.
        type: int
        default: 50052
      replicad_mutual_port:
        description: Port for the other nodes, and for clients with a certificate.
        type: int
        default: 50152
      replicad_listen_address:
        description: Address on which the node listens.
        type: str
        default: 0.0.0.0
      replicad_deb_dir:
        description: >-
          Directory on the controller with the .deb files of one version, as `make deb` builds them. Each host gets the
          files for its architecture, and downloads nothing.
        type: str
        default: ""
      replicad_apt_uri:
        description: >-
          URI of an apt repository with the packages. If this and replicad_deb_dir are empty, the host's own package
          sources are used.
        type: str
        default: ""
      replicad_apt_suite:
        description: Suite of the apt repository. Default is the name of the host's Debian release.
        type: str
      replicad_apt_components:
        description: >-
          Components of the apt repository. Use an empty list for a flat repository, whose suite ends with a slash.
        type: list
        elements: str
        default: [main]
      replicad_apt_key:
        description: >-
          File on the controller with the repository's public key in ASCII armour. Not needed if the host trusts the
          key already.
        type: str
        default: ""
      replicad_package_version:
        description: Version to install from apt, including the revision, for example 0.6.0-1. Default is the newest version.
        type: str
        default: ""
      replicad_package_state:
        description: >-
          present installs missing packages only. latest also upgrades; replicad.cluster.upgrade sets it, one node at a
          time.
        type: str
        choices: [present, latest]
        default: present
      replicad_tls_certificate:
        description: >-
          File on the controller with this node's certificate in PEM, followed by intermediates, if your own PKI
          issues it. Requires replicad_tls_key.
        type: str
        default: ""
      replicad_tls_key:
        description: >-
          File on the controller with the private key of that certificate in PEM. It may be encrypted with
          ansible-vault.
        type: str
        default: ""
      replicad_tls_names:
        description: >-
          Additional host names and addresses for the certificate. The node's name, replicad_address and localhost are
          always included.
        type: list
        elements: str
        default: []
      replicad_tls_days:
        description: Days for which the cluster's CA issues a certificate.
        type: int
        default: 365
      replicad_tls_renew_days:
        description: >-
          Renew a certificate of the cluster's CA when it expires within this number of days. Must be less than
          replicad_tls_days.
        type: int
        default: 30
      replicad_tokens:
        description: >-
          Clients and their roles, in addition to the principal operator. Nodes receive only hashes of the tokens.
          Keep tokens in a file encrypted with ansible-vault.
        type: list
        elements: dict
        no_log: true
        default: []
        options:
          name:
            description: >-
              Name of the client, which becomes the author of its messages. Several entries may share a name while you
              replace a token.
            type: str
            required: true
          roles:
            description: Roles of the client.
            type: list
            elements: str
            choices: [reader, writer, admin, monitor]
            required: true
          token:
            description: The token. Set one of token, hash and certificate.
            type: str
          hash:
            description: Hash of the token, as printed by `replicad-cli tokens create`.
            type: str
          certificate:
            description: DNS name in the client's certificate.
            type: str
          expires:
            description: Time in UTC at which the entry expires, for example 2027-01-31T12:00:00Z. Default is never.
            type: str
          rate:
            description: Maximum number of messages per second.
            type: int
          rate_bytes:
            description: Maximum number of bytes per second, for example 10MiB.
            type: raw
          streams:
            description: >-
              The streams to which a reader or writer is limited; 1 to 32 names, or NAME.* for all below a name. Default
              is all records.
            type: list
            elements: str
      replicad_data_dir:
        description: >-
          Data directory on the node. To move an existing log, stop the node and move the directory by hand first.
        type: path
        default: /var/lib/replicad
      replicad_write_concern:
        description: Section write_concern of the configuration file; see replicad.yaml(5).
        type: dict
        default: {}
      replicad_min_nodes:
        description: Minimum number of reachable nodes for the master to accept posts; 1, majority or all.
        type: str
        default: ""
      replicad_limits:
        description: Section limits of the configuration file; see replicad.yaml(5).
        type: dict
        default: {}
      replicad_timeouts:
        description: Section timeouts of the configuration file; see replicad.yaml(5).
        type: dict
        default: {}
      replicad_tls_options:
        description: Additional keys for the section tls of the configuration file; see replicad.yaml(5).
        type: dict
        default: {}
      replicad_log:
        description: Section log of the configuration file; see replicad.yaml(5).
        type: dict
        default: {}
      replicad_retention:
        description: >-
          The section retention of replicad.yaml(5), such as {keep: 400d, wait_for: [archive]}. Without it, no record is
          dropped.
        type: dict
        default: {}
      replicad_search:
        description: "The section search of replicad.yaml(5), such as {event_time: [created_at]}."
        type: dict
        default: {}
      replicad_reflection:
        description: Whether to enable gRPC server reflection.
        type: bool
        default: false
      replicad_audit_events:
        description: Events that the nodes record in the log; see the section audit in replicad.yaml(5).
        type: list
        elements: str
        choices: [master, nodes, keys, tokens, logins, reads]
        default: []
      replicad_metrics_listen_address:
        description: >-
          Address on which the node serves /metrics and the probes; empty for none. On an address other than
          loopback, the node uses TLS, and /metrics needs the role monitor.
        type: str
        default: 127.0.0.1
      replicad_metrics_port:
        description: Port for the metrics.
        type: int
        default: 9469
      replicad_firewall:
        description: >-
          Whether to limit access to the node's ports with nftables. The rules are in a table of their own, loaded by
          replicad-firewall.service. Other rules are not changed.
        type: bool
        default: false
      replicad_node_networks:
        description: >-
          With replicad_firewall, additional addresses and networks that may connect to replicad_port and
          replicad_mutual_port. The nodes' own addresses are always included. Set this if the nodes connect through NAT, or
          if clients use certificates.
        type: list
        elements: str
        default: []
      replicad_client_networks:
        description: >-
          With replicad_firewall, networks of the clients that may connect to replicad_port. An empty list allows all.
        type: list
        elements: str
        default: []
      replicad_metrics_networks:
        description: >-
          With replicad_firewall, the only addresses and networks that may connect to replicad_metrics_port, such as
          those of Prometheus and of load balancers. Required if the metrics listen on the network.
        type: list
        elements: str
        default: []
      replicad_ready_timeout:
        description: Seconds to wait for a node to become ready after a start, and for the cluster to have a master.
        type: int
        default: 120
      replicad_sync_timeout:
        description: Seconds to wait for a worker to catch up before the next node is changed.
        type: int
        default: 600
      replicad_downgrade:
        description: >-
          Whether replicad.cluster.upgrade may install an older version. It may be unable to read data that the newer
          version wrote.
        type: bool
        default: false
      replicad_roll_anyway:
        description: Whether to restart a node even if that leaves no majority. Posts then wait for the restart.
        type: bool
        default: false
      replicad_new_id_key:
        description: >-
          Install the fleet directory's id.key even though the cluster uses another key or none, and generate the file
          if it is missing. Stop the senders first, because resent events would be stored twice.
        type: bool
        default: false
      replicad_new_fleet:
        description: >-
          Make an empty or outdated fleet directory authoritative, because the current one is lost. Public keys are
          recovered from the nodes, and the directory's CA and tokens replace theirs. Revoked credentials stay revoked.
        type: bool
        default: false
      replicad_any_system:
        description: Install the packages on an unsupported system, such as a derivative of Debian or Ubuntu.
        type: bool
        default: false
      replicad_new_hosts:
        description: Confirm that the fleet directory's cluster has moved, although none of its node addresses remains.
        type: bool
        default: false
      replicad_new_log:
        description: >-
          Abandon the log that the fleet directory records. If the nodes store another log, its ID is recorded. If they
          are all empty, deploy starts a new one.
        type: bool
        default: false
      replicad_reinstate:
        description: Principals whose revoked tokens may become valid again. Use the name ca.crt for a removed CA.
        type: list
        elements: str
        default: []
      replicad_unrelated_groups:
        description: Inventory groups that have a name from release 0.5, such as gateways, but serve another purpose.
        type: list
        elements: str
        default: []
      replicad_majority_timeout:
        description: Seconds to wait for a majority of the other nodes before a restart.
        type: int
        default: 60
      replicad_disk_free_percent:
        description: Percentage of free disk space below which replicad.cluster.status reports a problem.
        type: int
        default: 10
      replicad_backup_dir:
        description: Directory on the controller for backups. Default is the directory backups beside the inventory.
        type: path
      replicad_backup_space:
        description: >-
          Directory on the host with enough free space for a copy of the log, used by replicad.cluster.backup and
          replicad.cluster.restore.
        type: path
        default: /var/tmp
      replicad_backup_keep:
        description: Number of backups of this cluster to keep in replicad_backup_dir. 0 keeps all.
        type: int
        default: 0
      replicad_restore_unproved:
        description: >-
          Let replicad.cluster.restore also restore records that no checkpoint proves.
          The restored nodes cosign them.
        type: bool
        default: false
      replicad_decommission_purge:
        description: >-
          Set this to the cluster's name to make replicad.cluster.decommission also delete every node's log, keys and
          configuration.
        type: str
        default: ""
