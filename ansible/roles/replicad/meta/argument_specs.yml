---
argument_specs:
  main:
    short_description: Install and run one replicad node
    description:
      - Contains the tasks that the replicad_master and replicad_worker roles share.
      - Each step is a separate file in tasks/, which you can run using include_role with tasks_from.
    options:
      replicad_cluster:
        description: >-
          Cluster name, which must be the same on all nodes. It is part of every signature and cannot be changed later.
        type: str
        default: replicad
      replicad_node:
        description: >-
          Node name, consisting of 1 to 64 characters from a-z 0-9 . _ - and starting with a letter or digit. Defaults to
          the inventory host name and cannot be changed later.
        type: str
      replicad_role:
        description: >-
          In a new cluster, the node with the master role initializes the log. Defaults to master for the host in the
          replicad_master group, and to worker for all others.
        type: str
        choices: [master, worker]
      replicad_voter:
        description: >-
          Whether the node counts toward a majority. A non-voter still replicates the log and serves reads. Before
          changing this, see "Changing the nodes" in docs/reference/semantics.md.
        type: bool
        default: true
      replicad_priority:
        description: >-
          Election priority, from 0 to 100. Elections prefer the node with the highest priority. A node with priority 0
          can vote but is never elected. Set this per host in the inventory.
        type: int
        default: 1
      replicad_failover:
        description: >-
          How a failed master is replaced. With automatic, a cluster of three or more voters elects a new master. With
          manual, an operator promotes a node, and the playbooks keep the master on the host in the replicad_master group.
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
            description: The node's public keys, newest first.
            type: list
            elements: dict
            required: true
            options:
              public_key:
                description: The public key, as printed by `replicad-cli keys show`.
                type: str
                required: true
              until:
                description: Offset up to which the key is valid.
                type: int
                required: true
      replicad_fleet_dir:
        description: >-
          Directory on the controller that stores ca.crt, ca.key, operator.token and the nodes' public keys. Back it up, and
          keep ca.key and operator.token secret. Defaults to fleet/ next to the inventory.
        type: path
      replicad_operator_token_file:
        description: >-
          Path to the operator token on the controller. The file is created if it does not exist, and may be encrypted
          with ansible-vault.
        type: path
      replicad_address:
        description: >-
          Host name or address that clients and other nodes use to reach this node. Defaults to ansible_host or, if that is
          not set, the inventory host name.
        type: str
      replicad_port:
        description: Port for clients that authenticate with a token.
        type: int
        default: 50052
      replicad_mutual_port:
        description: Mutual TLS port for other nodes and for clients that authenticate with a certificate.
        type: int
        default: 50152
      replicad_listen_address:
        description: Address on which the node listens. The default means all IPv4 and IPv6 addresses.
        type: str
        default: 0.0.0.0
      replicad_deb_dir:
        description: >-
          Directory on the controller that contains the .deb files for a single version, as built by `make deb`. The files
          for each host's architecture are copied to it, so hosts do not download anything.
        type: str
        default: ""
      replicad_apt_uri:
        description: >-
          URI of an apt repository that provides the packages. If both this and replicad_deb_dir are empty, the host's
          existing apt sources are used.
        type: str
        default: ""
      replicad_apt_suite:
        description: Suite of the apt repository. Defaults to stable.
        type: str
      replicad_apt_components:
        description: >-
          Components of the apt repository. Use an empty list for a flat repository, whose suite ends with a slash.
        type: list
        elements: str
        default: [main]
      replicad_apt_key:
        description: >-
          Path on the controller to the repository's ASCII-armored public key. Not needed if the host already trusts the
          key.
        type: str
        default: ""
      replicad_package_version:
        description: Version to install from apt, including the revision, for example 0.10.0-1. Defaults to the newest version.
        type: str
        default: ""
      replicad_package_state:
        description: >-
          With present, only missing packages are installed. With latest, installed packages are also upgraded.
          replicad.cluster.upgrade applies latest to one node at a time.
        type: str
        choices: [present, latest]
        default: present
      replicad_tls_certificate:
        description: >-
          If you use your own PKI, the path on the controller to this node's PEM certificate, followed by any
          intermediates. Requires replicad_tls_key.
        type: str
        default: ""
      replicad_tls_key:
        description: >-
          Path on the controller to the PEM private key for replicad_tls_certificate. It may be encrypted with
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
        description: >-
          Lifetime, in days, of the certificates that the cluster CA issues, or 0 for as long as the CA. Only a run of
          deploy or upgrade in the second half of a certificate's life renews it.
        type: int
        default: 0
      replicad_tokens:
        description: >-
          Clients and their roles, in addition to the built-in operator principal. Nodes receive only token hashes.
          Keep tokens in a file encrypted with ansible-vault.
        type: list
        elements: dict
        no_log: true
        default: []
        options:
          name:
            description: >-
              Client name, which is recorded as the author of its messages. Several entries can share a name, which lets you
              rotate a token.
            type: str
            required: true
          roles:
            description: Roles granted to the client.
            type: list
            elements: str
            choices: [reader, writer, admin, monitor]
            required: true
          token:
            description: The token in plain text. Set exactly one of token, hash, certificate and jwt.
            type: str
          hash:
            description: Hash of the token, as printed by `replicad-cli tokens create`.
            type: str
          certificate:
            description: DNS name in the client's certificate.
            type: str
          jwt:
            description: An issuer of read-only signed tokens, as in the tokens file. Its ca_file is copied from the controller.
            type: dict
          expires:
            description: Expiration time in UTC, for example 2027-01-31T12:00:00Z. By default, the entry never expires.
            type: str
          rate:
            description: Maximum number of messages per second.
            type: int
          rate_bytes:
            description: Maximum number of bytes per second, for example 10MiB.
            type: raw
          burst:
            description: How much unused rate the client can save up, for example 10m. The default is 2s.
            type: str
          unrestrained:
            description: Accept the client's posts even if they would soon fill a disk. Set this for kube-apiserver.
            type: bool
          intermittent:
            description: Do not warn if the client, as a sender or an archiver, falls silent.
            type: bool
          former_names:
            description: The client's earlier names. Retries of their posts are still deduplicated.
            type: list
            elements: str
          streams:
            description: >-
              Limits a reader or writer to these streams. Specify 1 to 32 names; NAME.* matches all streams under NAME. By
              default, the client can access all records.
            type: list
            elements: str
      replicad_data_dir:
        description: >-
          Data directory on the node. To move an existing log, stop the node and move the directory by hand first.
        type: path
        default: /var/lib/replicad
      replicad_write_concern:
        description: The write_concern section of the configuration file; see replicad.yaml(5).
        type: dict
        default: {}
      replicad_min_nodes:
        description: Number of nodes that must be reachable for the master to accept posts (1, majority or all).
        type: str
        default: ""
      replicad_limits:
        description: The limits section of the configuration file; see replicad.yaml(5).
        type: dict
        default: {}
      replicad_timeouts:
        description: The timeouts section of the configuration file; see replicad.yaml(5).
        type: dict
        default: {}
      replicad_tls_options:
        description: Additional keys for the tls section of the configuration file; see replicad.yaml(5).
        type: dict
        default: {}
      replicad_log:
        description: The log section of the configuration file; see replicad.yaml(5).
        type: dict
        default: {}
      replicad_retention:
        description: >-
          The retention section of replicad.yaml(5), for example {keep: 400d}. By default, records are
          never deleted.
        type: dict
        default: {}
      replicad_search:
        description: "The search section of replicad.yaml(5), for example {event_time: [created_at]}."
        type: dict
        default: {}
      replicad_reflection:
        description: Whether to enable gRPC server reflection.
        type: bool
        default: false
      replicad_audit_events:
        description: Events that the nodes record in the log; see the audit section in replicad.yaml(5).
        type: list
        elements: str
        choices: [master, nodes, keys, tokens, logins, reads]
        default: []
      replicad_timestamp_urls:
        description: URLs of the RFC 3161 authorities that timestamp the log, tried in order. Set it for all nodes or none.
        type: list
        elements: str
        default: []
      replicad_timestamp_ca_file:
        description: PEM file on the controller that contains the root certificates of those authorities.
        type: str
        default: ""
      replicad_timestamp_proxy:
        description: >-
          HTTP proxy for reaching the authorities, such as http://proxy.example.org:3128. Changing it restarts the nodes
          one at a time.
        type: str
        default: ""
      replicad_erasure:
        description: >-
          Whether to enable erasure by generating erasure.key in the fleet directory, unless the cluster already has an
          erasure key. Setting it back to false does not remove any key.
        type: bool
        default: false
      replicad_erasure_keys:
        description: >-
          Public keys that may sign erasure orders, in addition to the generated one. Listing a key enables erasure. The
          fleet directory records each key, which stays trusted until it is revoked.
        type: list
        elements: str
        default: []
      replicad_revoked_erasure_keys:
        description: Public erasure keys that must no longer be trusted. First sign their orders again with another key.
        type: list
        elements: str
        default: []
      replicad_metrics_listen_address:
        description: >-
          Address on which the node serves /metrics and the health probes, or empty to disable them. On a non-loopback
          address, the node uses TLS and /metrics requires the monitor role.
        type: str
        default: 127.0.0.1
      replicad_metrics_port:
        description: Port on which the node serves metrics.
        type: int
        default: 9469
      replicad_firewall:
        description: >-
          Whether to restrict access to the node's ports with nftables. The rules are kept in a separate table, loaded by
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
          With replicad_firewall, the client networks that may connect to replicad_port. An empty list allows all clients.
        type: list
        elements: str
        default: []
      replicad_metrics_networks:
        description: >-
          With replicad_firewall, the only addresses and networks that may connect to replicad_metrics_port, such as
          your Prometheus servers and load balancers. Required if metrics are served on a non-loopback address.
        type: list
        elements: str
        default: []
      replicad_ready_timeout:
        description: Seconds to wait for a node to become ready after starting, and for the cluster to have a master.
        type: int
        default: 120
      replicad_sync_timeout:
        description: Seconds that a worker's catch-up may go without progress. The total time is unlimited.
        type: int
        default: 600
      replicad_downgrade:
        description: >-
          Whether replicad.cluster.upgrade may install an older version, which might be unable to read data written by the
          newer one.
        type: bool
        default: false
      replicad_roll_anyway:
        description: Whether to restart a node even if the cluster loses its majority. Posts are then blocked until it is back.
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
        description: Confirm that this is the same cluster, even though all of its node addresses have changed.
        type: bool
        default: false
      replicad_new_log:
        description: >-
          Abandon the log that the fleet directory records. If the nodes store another log, its ID is recorded. If they
          are all empty, deploy starts a new one.
        type: bool
        default: false
      replicad_reinstate:
        description: >-
          Principals whose revoked tokens may become valid again. Use the name ca.crt for a removed CA, and the public
          key for an erasure key. Naming a host allows deploy to add it again after its removal, or to give it a new
          TLS key after a revocation.
        type: list
        elements: str
        default: []
      replicad_rename_imports:
        description: Allow an entry of replicad_imports to change its name or stream, which can store its events again.
        type: bool
        default: false
      replicad_own_variables:
        description: >-
          Variables and groups of your own whose names resemble ours, so that the preflight check does not take them for
          typos. A variable that another one refers to need not be listed.
        type: list
        elements: str
        default: []
      replicad_majority_timeout:
        description: Seconds to wait for a majority of the other nodes before a restart.
        type: int
        default: 60
      replicad_imports:
        description: Buckets and directories to import every five minutes. Set it in the inventory, for the all group.
        type: list
        elements: dict
        no_log: true
        default: []
        options:
          name:
            description: >-
              Up to 23 characters from a-z 0-9 _ -. The records' author is import.NAME. It is part of their IDs, so do not
              change it.
            type: str
            required: true
          from:
            description: s3://BUCKET/PREFIX, or the absolute path of a directory on the import's host.
            type: str
            required: true
          stream:
            description: The records' stream, to which the import's token is limited. Defaults to the name.
            type: str
          look_back:
            description: Age beyond which an object or file is not imported. Must be shorter than the retention period.
            type: str
            default: 7d
          options:
            description: Further arguments of replicad-cli import, one per item.
            type: list
            elements: str
          environment:
            description: >-
              Environment variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL. Set
              REPLICAD_HTTP to use a load balancer, or a gateway with your own certificate.
            type: dict
          heartbeat_url:
            description: Secret URL to request after each successful run.
            type: str
          host:
            description: The node, gateway or archiver that runs the import. Defaults to the first gateway.
            type: str
          groups:
            description: The host's groups that the import needs in order to read its directory, such as adm.
            type: list
            elements: str
      replicad_heartbeat_url:
        description: Secret URL that the first node requests every two minutes, unless the cluster needs attention.
        type: str
        default: ""
      replicad_senders_heartbeat_url:
        description: >-
          Secret URL that the first node requests unless a journal host is silent. Silent hosts then no longer stop the
          requests to replicad_heartbeat_url, which must also be set.
        type: str
        default: ""
      replicad_heartbeat_gateways:
        description: >-
          URL at which the heartbeat checks a gateway, by inventory host, if the first node cannot connect to it directly.
          An empty URL skips that gateway.
        type: dict
        default: {}
      replicad_rules:
        description: Path of a rules file on the controller, relative to the inventory. The first node runs it every minute.
        type: str
        default: ""
      replicad_rules_environment:
        description: >-
          The secret Apprise URLs, by the variable names that the rules file lists. REPLICAD_HTTP overrides the address in
          links to the web UI.
        type: dict
        default: {}
      replicad_rules_heartbeat_url:
        description: Secret URL to request after each pass in which all rules were evaluated and all alerts were sent.
        type: str
        default: ""
      replicad_backup_dir:
        description: Directory on the controller in which to store backups. Defaults to backups/ next to the inventory.
        type: path
      replicad_backup_space:
        description: >-
          Directory on the host with enough free space for a copy of the log, used to back up, to restore and to seed
          another node.
        type: path
        default: /var/tmp
      replicad_seed:
        description: >-
          Whether a new or wiped node receives a copy of the log from a peer. With auto, logs of at least 50,000
          records are copied, and the node catches up normally if that fails. With always, a failure stops the run.
        type: str
        choices: [auto, always, never]
        default: auto
      replicad_seed_index:
        description: Whether seeding also copies the peer's search index. Disable this if a node may have been compromised.
        type: bool
        default: true
      replicad_backup_keep:
        description: >-
          Number of backups of this cluster to keep in replicad_backup_dir. 0 keeps all. The last backup with a checkpoint is
          always kept.
        type: int
        default: 0
      replicad_restore_policy:
        description: >-
          A policy file on the controller that replicad.cluster.restore verifies the backup or the archive against. By
          default, it uses the policies in the fleet directory.
        type: str
        default: ""
      replicad_restore_unproved:
        description: >-
          Allow replicad.cluster.restore to restore records that cannot be verified against a checkpoint. The restored
          nodes will cosign these records.
        type: bool
        default: false
      replicad_restore_without_orders:
        description: >-
          Allow replicad.cluster.restore to continue if the cluster has erasure keys but the fleet directory has no
          erasure.orders, or if that file contains orders that none of the keys has signed. Erased content can return.
        type: bool
        default: false
      replicad_restore_all_signatures:
        description: Make replicad.cluster.restore and replicad.cluster.drill check every batch signature instead of a sample.
        type: bool
        default: false
      replicad_restore_before:
        description: Restore only the archive files that start below this offset. 0 selects all files.
        type: int
        default: 0
      replicad_accept_data_loss:
        description: Set this to the cluster's name, with -e, to let replicad.cluster.recover continue without a majority.
        type: str
        default: ""
      replicad_ignore_archives:
        description: >-
          Archiver hosts whose archives replicad.cluster.recover and replicad.cluster.restore disregard, even if they
          contain newer records. Pass it with -e.
        type: list
        elements: str
        default: []
      replicad_ignore_backups:
        description: Let the same playbooks continue although a backup is newer than the survivors or the archive.
        type: bool
        default: false
      replicad_decommission_purge:
        description: >-
          Set this to the cluster's name to make replicad.cluster.decommission also delete every node's log, keys and
          configuration.
        type: str
        default: ""
