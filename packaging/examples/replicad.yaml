# replicad.yaml: configuration for a replicad node. Validate it with: replicad --config FILE --check-config
#
# Keys without a documented default are required. All other keys are shown with their defaults and may be omitted.
# Durations: 500ms, 5s, 2m, 1h, 7d, 2w, 1y, or a number of seconds.
# Sizes: 512KiB, 1MiB, 1GiB, or a number of bytes.
# Environment variables: PORT overrides the port in listen, MACHINE_ID overrides node, and AUTH_TOKEN sets an optional
# token shared by clients and nodes. Never put a token in this file.
#
# A reload (systemctl reload replicad, or SIGHUP) applies changes to the nodes' public keys, to retention, and to keys
# that have a default. The following exceptions need a restart, as do the required keys: limits.payload, limits.sockets,
# timeouts.idle_connection, reflection, search.words, search.fields, search.event_time, nodes[].mutual_address,
# nodes[].voter.
#
# The settings for TLS, tokens, the ID key and retention are commented out, with no space after the #. Uncomment them
# as needed.

# The cluster's name: 1-64 characters from a-z 0-9 . _ -, starting with a letter or digit. Every signature covers it, so
# it cannot be changed later. Must be the same on all nodes.
cluster: example

# This node's name, which must be listed under nodes. MACHINE_ID overrides it.
node: node-1

# Set to master on the one node that initializes a new cluster's log (replicad-cli init), and to worker on all others.
# After that, the master is chosen by elections, replicad-cli switchover and promote.
role: master

# HOST:PORT to listen on. PORT overrides the port. Must be a loopback address unless tls is configured. Throughout this
# file, IPv6 addresses need brackets and quotes: "[::1]:50052".
listen: 127.0.0.1:50052

# Directory that stores this node's log. It must be owned by the daemon's user and cannot be shared between nodes.
# Relative paths are resolved against this file's directory.
data_dir: /var/lib/replicad

# File containing this node's private key, owned by the daemon's user and with mode 0600. May be omitted if the systemd
# credential node.key (LoadCredential= in the unit) is provided, which takes precedence.
# Create the file with: replicad-cli keys generate NODE --out FILE
key: /etc/replicad/node.key

# All nodes in the cluster (1 to 31), including this one. Must be the same on all nodes. To apply a change, restart the
# nodes, workers first; see docs/operate/nodes.md (installed under /usr/share/doc/replicad).
#   name        must be unique and match the name in the node's public key
#   address     HOST:PORT at which other nodes and clients reach the node
#   public_key  as printed by `replicad-cli keys generate` or `keys show` on that node
# If the node's key has changed, through `replicad-cli keys rotate` or a lost host, list its former keys, newest first:
#   former_keys
#   - public_key  the former key
#     until       its signatures are valid up to this offset (0: never valid); if omitted, the node may still use the key
# Optional:
#   priority    0 to 100. Elections prefer the in-sync node with the highest priority. A node with priority 0 still
#               votes, but becomes master only on an operator's command. Default: 1
#   voter       If false, the node replicates the log and serves reads, but does not count toward quorums or write
#               concerns. Default: true
# Never delete the key of a former master. Without it, the log cannot be verified and new nodes cannot replicate it.
# When a node leaves the cluster, move its keys to this top-level list:
#   former_nodes
#   - name        the node's name
#     keys        its keys, newest first
#     - public_key  the key
#       until       its signatures are valid up to this offset, which is the log size when the node left
nodes:
  - name: node-1
    address: 127.0.0.1:50052
    # HOST:PORT at which other nodes and clients with certificates reach the node's tls.mutual_listen port. Used only
    # with TLS. Default: none.
    #mutual_address: 127.0.0.1:50152
    public_key: node-1+00000000+PUT-THE-LINE-OF-NODE-1-HERE
  - name: node-2
    address: 127.0.0.1:50053
    #mutual_address: 127.0.0.1:50153
    public_key: node-2+00000000+PUT-THE-LINE-OF-NODE-2-HERE
  - name: node-3
    address: 127.0.0.1:50054
    #mutual_address: 127.0.0.1:50154
    public_key: node-3+00000000+PUT-THE-LINE-OF-NODE-3-HERE

# Defaults for posts that do not specify a write concern or timeout. The client library and replicad-cli always specify
# a timeout.
write_concern:
  # How many voters must have a record on disk before its post is acknowledged: 1 to the number of voters, majority or
  # all. Default: majority.
  default: majority
  # How long a post waits for its write concern before failing with 504. Default: 5s.
  timeout: 5s

# The number of voters, including itself, that the master must reach to accept posts: 1, majority or all. Default: 1.
min_nodes: 1

# How a failed master is replaced. automatic: the other nodes elect a new master, which requires at least three voters.
# manual: an operator runs `replicad-cli promote`. Default: automatic.
failover: automatic

# File listing the authorized principals with their roles and token hashes, with mode 0640. It is reread on reload.
# Default: none.
# Create it with: replicad-cli tokens create NAME --role ROLE --file FILE
#tokens_file: /etc/replicad/tokens.yaml

# Let every local user read, post and replicate if the node has no tls section, tokens_file or AUTH_TOKEN. Otherwise,
# such a node does not start. Default: false.
allow_anonymous: false

# The TLS keys that this node rejects, such as those of replaced hosts; see docs/operate/tls.md. Must be the same on all
# nodes. Default: [].
#revoked_tls_keys: []

# The public keys that may sign erasure orders, as printed by `replicad-cli keys generate-erasure`. Must be the same on
# all nodes. Keep retired keys in the list. If it is empty, no record can be erased. Default: [].
#erasure_keys: []

# The fingerprint of the gateways' ID key, as printed by `replicad-cli keys generate-id`. Must be the same on all nodes.
# A gateway whose key does not match responds to sources with 503. Events that are resent after a key change are stored
# twice. Default: none.
#id_key_fingerprint: sha256:0123456789abcdef

# Whether to enable gRPC server reflection, which lets anyone list the node's services without a token. Default: false.
reflection: false

# Limits on the memory, disk and connections that clients and other nodes can use on this node.
limits:
  # Maximum payload size of a message, up to 64MiB. Must be the same on all nodes. Default: 1MiB.
  payload: 1MiB
  # Maximum unacknowledged record data in flight to a worker. For fast, high-latency links, increase it to the amount
  # that the link transfers in two round trips. Default: 8MiB.
  window: 8MiB
  # Maximum number of connections with active requests. A principal may use three quarters of the capacity that other
  # principals leave free. Default: 1024.
  connections: 1024
  # Maximum number of open connections, active or idle. Excess connections are closed immediately, and the node starts
  # closing idle connections above three quarters of the limit. Set this to at least twice limits.connections.
  # Default: 4096.
  sockets: 4096
  # Maximum concurrent requests per principal, across all connections. Default: 1024.
  principal_calls: 1024
  # Maximum messages per second that a principal may post, unless its tokens file entry sets rate. Excess posts fail
  # with 429 and a retry delay. 0 means unlimited. Default: 0.
  principal_rate: 0
  # The same limit in bytes per second of stored records, including IDs and hashes. 0 means unlimited. Default: 0.
  principal_bytes: 0
  # Maximum messages posted per second across all principals. 0 means unlimited. Default: 0.
  total_rate: 0
  # The same limit in bytes per second of stored records, including IDs and hashes. 0 means unlimited. Default: 0.
  total_bytes: 0
  # Disk space reserved so that the node can always write its internal state. Posts fail with 507 when free space falls
  # below this. 0 disables the reserve. Default: 64MiB.
  disk_reserve: 64MiB
  # Report a problem if less than this percentage of the disk is free, not counting disk_reserve. 0 disables the warning.
  # Default: 10.
  disk_free_percent: 10
  # Maximum total rate, in bytes per second, at which the master reads records from disk for workers that are catching
  # up. If clients post faster than this, the workers never catch up. 0 means unlimited. Default: 0.
  catch_up_rate: 0
  # Rate at which the scrub checks records for corruption, in bytes per second. 0 disables scrubbing. auto means 1MiB,
  # or more if the log is too large to be scrubbed in three days at that rate. Default: auto.
  scrub_rate: auto

# Intervals and timeouts. They must satisfy heartbeat < suspect < unhealthy.
timeouts:
  # Heartbeat interval while the master is idle. Default: 250ms.
  heartbeat: 250ms
  # How long the master may be silent before automatic failover elects a new one. Must be at least four heartbeat
  # intervals; the default is raised to match if necessary. A value above the default must not exceed
  # timeouts.unhealthy. Default: 1.5s.
  failover: 1.5s
  # How long a node may be silent before it is marked SUSPECTED. Default: 2s.
  suspect: 2s
  # How long a node may be silent before it is marked UNHEALTHY and the master reconnects to it. On a slow link, set
  # this higher than the time needed to transfer a batch (1MiB plus the maximum payload). Default: 10s.
  unhealthy: 10s
  # Pause between consecutive scrubs (1440m is one day). Default: 1440m.
  scrub_interval: 1440m
  # How long a PostStream may be idle, with no new messages or pending posts, before it is closed. Default: 60m.
  idle_stream: 60m
  # How long a connection may be idle before it is closed. Default: 5m.
  idle_connection: 5m

# TLS for clients and mutual TLS between nodes. Required for non-loopback addresses. Create the files with
# `replicad-cli pki` or your own PKI. The node picks up changed files without a restart.
#tls:
#  # This node's PEM certificate, followed by any intermediates. Its subject alternative names must include the node's
#  # name and the host part of its address, and its extendedKeyUsage must allow server and client authentication.
#  certificate: /etc/replicad/tls.crt
#  # The private key, with mode 0600. May be omitted if the systemd credential tls.key is provided, which overrides it.
#  key: /etc/replicad/tls.key
#  # The bundle of CAs trusted for node and client certificates.
#  ca: /etc/replicad/ca.crt
#  # HOST:PORT to listen on for mutual TLS connections from other nodes and from clients with certificates. Clients with
#  # tokens connect to the listen address instead.
#  mutual_listen: 127.0.0.1:50152
#  # How often to check the TLS files for changes. Default: 10s.
#  poll: 10s
#  # Log a daily notice when a certificate expires within this many days. Default: 30.
#  notice_days: 30
#  # Log a warning every six hours when a certificate expires within this many days. Default: 7.
#  warn_days: 7

# Audit records of the cluster's own activity; see docs/operate/audit.md. Use the same settings on all nodes.
audit:
  # The kinds of activity that this node records. Any of: master (elections, switchovers and promotions); nodes, keys,
  # tokens (changes to these); logins (the number of rejected logins, once per minute); reads (who read which records,
  # and requests denied with 403). Default: [].
  events: []

# An HTTP port that serves /metrics for Prometheus, and /livez, /readyz and /syncz for health probes. Disabled if this
# section is omitted. Adding or removing the section requires a restart.
metrics:
  # HOST:PORT to listen on; nodes on one host need different ports. A loopback address serves plain HTTP without
  # authentication. Any other address uses TLS with the node's certificate, and /metrics requires the monitor role.
  listen: 127.0.0.1:9469

# Delete old records once a majority of voters agrees. If this section is omitted, the node keeps all records. Read
# docs/operate/retention.md first.
#retention:
  # Minimum time for which this node retains a record, from 1d to 30y, measured by its own clock.
  #keep: 400d
  # Consumers, such as archive, that must approve a record's deletion before this node deletes it. Default: none.
  # Without a list, the node waits for all archivers. With [], it waits for no consumer.
  #wait_for: [archive]
  # Consumers that act as legal holds. Retention waits for them too, but neither their lag nor the records that they
  # hold cause a warning. Default: [].
  #holds: []

# Have an RFC 3161 authority timestamp the log every five minutes, so that `replicad-cli verify-period` can detect a
# later rewrite. Disabled if this section is omitted. See docs/operate/timestamps.md.
#timestamps:
  # The authorities' URLs, which are tried in order.
  #urls: [http://tsa.example.org, http://tsa.example.net]
  # PEM file with the authorities' root certificates. It is read for each request.
  #ca_file: /etc/replicad/tsa.pem

# The search index, stored in the search subdirectory of data_dir.
search:
  # Whether to index the words in payloads. Disabling this makes the index smaller, but a text search must then read
  # every record that matches its other filters. Default: true.
  words: true
  # Whether to index field values. Disabling this makes the index smaller, but a search that uses payload fields or
  # event times must then read every record that matches its other filters. Default: true.
  fields: true
  # Fields that contain the event time, such as [created_at]. They are tried in order, before the built-in fields. Use
  # the same list on all nodes. Default: [].
  event_time: []

# The daemon's diagnostic logging, written to standard error with one line per event.
log:
  # Minimum severity to log: debug, info, warning or error. Default: info.
  level: info
  # Output format: text (key=value pairs) or json. Default: text.
  format: text
