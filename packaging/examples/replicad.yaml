# replicad.yaml: the config of a replicad node. Check it with: replicad --config FILE --check-config
#
# Keys without a "default" are required. Every other key has its default here, and you may leave it out.
# Durations: 500ms, 5s, 2m, 1h, 7d, 2w, 1y, or a number of seconds.
# Sizes: 512KiB, 1MiB, 1GiB, or a number of bytes.
# Environment variables: PORT overrides the port of listen, MACHINE_ID overrides node, and AUTH_TOKEN sets the token that
# clients and nodes share, if you use one. Never write a token into this file.
#
# A reload (systemctl reload replicad, or SIGHUP) applies changes of all keys that have a default, except these, which
# need a restart, as do the required keys: limits.payload, limits.sockets, timeouts.idle_connection, reflection, search.words,
# search.fields, search.event_time, nodes[].mutual_address, nodes[].voter. A reload also applies changes of the nodes'
# public keys, and of retention.
#
# Lines with a # and no space after it are for TLS, tokens, the id key or retention. Remove the # to use them.

# The cluster's name: 1-64 of a-z 0-9 . _ -, with a letter or digit first. Every signature covers it, so it cannot change
# later. Must be the same on all nodes.
cluster: example

# This node's name, one of those under nodes. MACHINE_ID overrides it.
node: node-1

# master on the one node that begins the log of a new cluster (replicad-cli init), worker on the others. Later, elections,
# replicad-cli switchover and promote decide which node is the master.
role: master

# HOST:PORT to listen on. PORT overrides the port. Without tls (see below) it must be a loopback address. Write an IPv6
# address in brackets and quotes, here and below: "[::1]:50052".
listen: 127.0.0.1:50052

# The directory of this node's log, owned by the daemon's user. Nodes cannot share it. A relative path starts at the
# directory of this file.
data_dir: /var/lib/replicad

# The file with this node's private key, mode 0600, owned by the daemon's user. The systemd credential node.key
# (LoadCredential= in the unit) replaces it; you may leave this line out then.
# Create the file with: replicad-cli keys generate NODE --out FILE
key: /etc/replicad/node.key

# All nodes of the cluster, including this one: 1 to 31. Must be the same on all nodes. To apply a change, restart the
# nodes, workers first: see docs/operate/nodes.md (in the package: /usr/share/doc/replicad).
#   name        unique; also the name in the node's public key
#   address     HOST:PORT where other nodes and clients reach the node
#   public_key  the line that `replicad-cli keys generate` printed on that node; `keys show` prints it again
# If the node had other keys before, because of `replicad-cli keys rotate` or a lost host, list them, newest first:
#   former_keys
#   - public_key  the line of that key
#     until       the key's signatures are valid up to this offset; 0: none is. Without it, the node may still use the key
# Optional:
#   priority    0 to 100. An election prefers the node with the highest priority among those that are in sync. A node
#               with 0 votes, but becomes the master only by an operator's command. Default: 1
#   voter       false: the node replicates the log and serves reads, but does not count for quorums and write concerns.
#               Default: true
# Never delete the key of a node that was master before. Without it, the log cannot be verified, and new nodes cannot
# replicate it. When a node leaves the cluster, move its keys to this list, on the same level as nodes:
#   former_nodes
#   - name        the node's name
#     keys        its keys, newest first
#     - public_key  the line of the key
#       until       the key's signatures are valid up to this offset: the size of the log when the node left
nodes:
  - name: node-1
    address: 127.0.0.1:50052
    # With tls: HOST:PORT where other nodes, and clients with a certificate, reach its tls.mutual_listen. Default: none.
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

# Defaults for posts without a write concern or timeout. The client library and replicad-cli always send a timeout.
write_concern:
  # How many voters must have a record on disk before its post is acknowledged: 1 to the number of voters, majority or
  # all. Default: majority.
  default: majority
  # How long a post waits for that before it fails with 504. Default: 5s.
  timeout: 5s

# The master refuses posts while it reaches fewer voters than this, itself included: 1, majority or all. Default: 1.
min_nodes: 1

# What happens if the master fails. automatic: the other nodes elect a new one, which needs three voters or more. manual: an
# operator runs `replicad-cli promote`. Default: automatic.
failover: automatic

# The file with the principals that may call: names, roles, hashes of tokens; mode 0640. Create it with:
# replicad-cli tokens create NAME --role ROLE --file FILE. A reload reads it again. Without it and without AUTH_TOKEN, a
# node on loopback accepts all calls. Default: none.
#tokens_file: /etc/replicad/tokens.yaml

# The fingerprint of the gateways' id key, from `replicad-cli keys generate-id`. Must be the same on all nodes. A gateway
# whose key does not match answers 503 to sources. After a change, events that are sent again are stored twice.
# Default: none.
#id_key_fingerprint: sha256:0123456789abcdef

# Whether the node supports gRPC server reflection, which shows its services to all callers without a token: true or
# false. Default: false.
reflection: false

# Limits on the memory, disk and connections that clients and other nodes can use on this node.
limits:
  # Largest payload of one message, at most 64MiB. Must be the same on all nodes. Default: 1MiB.
  payload: 1MiB
  # Records sent to a worker and not yet acknowledged. Fast links with a long round trip need more: the data that the
  # link transfers in two round trips. Default: 8MiB.
  window: 8MiB
  # Connections with open calls. One principal gets three quarters of those that the others leave. Default: 1024.
  connections: 1024
  # Open connections, with or without calls. Any connections beyond this limit are closed immediately. Above three
  # quarters of it, the node closes idle ones. Set at least twice limits.connections. Default: 4096.
  sockets: 4096
  # Concurrent calls of one principal, on all its connections. Default: 1024.
  principal_calls: 1024
  # Messages a second that a principal may post if its entry in the tokens file has no rate. Further posts fail with 429
  # and the time to wait. 0: no limit. Default: 0.
  principal_rate: 0
  # The same for bytes of stored records, with their ids and hashes. 0: no limit. Default: 0.
  principal_bytes: 0
  # Messages a second that all principals together may post. 0: no limit. Default: 0.
  total_rate: 0
  # The same for bytes of stored records, with their ids and hashes. 0: no limit. Default: 0.
  total_bytes: 0
  # Free disk space that is reserved for the node's own state, which it must always be able to write. With less free
  # space, posts fail with 507. 0: no reserve. Default: 64MiB.
  disk_reserve: 64MiB
  # Bytes of records a second that the master reads from its disk for all workers that catch up. If clients post faster
  # than this, the workers never catch up. 0: no limit. Default: 0.
  catch_up_rate: 0
  # Bytes of records a second that the scrub verifies to find damage on the disk. 0: no scrub. Default: 1MiB.
  scrub_rate: 1MiB

# Intervals and timeouts. heartbeat < suspect < unhealthy.
timeouts:
  # Interval between heartbeats of an idle master. Default: 250ms.
  heartbeat: 250ms
  # With automatic failover, the nodes elect a new master if they have not heard from the old one for this time. At least
  # four heartbeats; the default rises to that. A value above the default must not exceed unhealthy. Default: 1.5s.
  failover: 1.5s
  # A node is SUSPECTED after this time without a message from it. Default: 2s.
  suspect: 2s
  # A node is UNHEALTHY after this time without a message from it, and the master connects to it again. On a slow link,
  # set more than the time to transfer a batch: 1MiB and a largest payload. Default: 10s.
  unhealthy: 10s
  # Time between the end of a scrub and the next one. Default: 1440m. This is one day.
  scrub_interval: 1440m
  # A PostStream without messages and unanswered posts is closed after this time. Default: 60m.
  idle_stream: 60m
  # A connection without calls is closed after this time. Default: 5m.
  idle_connection: 5m

# TLS for clients, and mutual TLS between nodes. Required for addresses other than loopback. Create the files with
# `replicad-cli pki` or your own PKI. The node uses changed files without a restart.
#tls:
#  # This node's certificate, PEM, followed by its intermediates. Its alternative names (SAN) must have the node's name
#  # and the host of its address, and its extendedKeyUsage must allow servers and clients.
#  certificate: /etc/replicad/tls.crt
#  # Its private key, mode 0600. The systemd credential tls.key replaces it; you may leave this line out then.
#  key: /etc/replicad/tls.key
#  # The CA bundle for the certificates of nodes and clients.
#  ca: /etc/replicad/ca.crt
#  # HOST:PORT to listen on for callers with a certificate: other nodes, and clients that have one. Clients with a token
#  # use listen.
#  mutual_listen: 127.0.0.1:50152
#  # Interval between checks whether the files have changed. Default: 10s.
#  poll: 10s
#  # The node logs a notice once a day if a certificate expires within these days. Default: 30.
#  notice_days: 30
#  # The node logs a warning every six hours if a certificate expires within these days. Default: 7.
#  warn_days: 7

# Records in the replicated log that say who did what: see docs/operate/audit.md. Set the same on all nodes.
audit:
  # What this node records, any of: master (elections, switchovers and promotions); nodes, keys, tokens (their changes);
  # logins (the number of refused ones, once a minute); reads (who has read which records, and the calls that were
  # refused with 403). Default: [].
  events: []

# An HTTP port with /metrics for Prometheus, and /livez, /readyz, /syncz for probes. Without this section the node has no such
# port. Adding or removing the section needs a restart.
metrics:
  # HOST:PORT to listen on; each node of a host needs its own port. On a loopback address the port has plain HTTP and needs
  # no token. On another address it has TLS with the node's certificate, and /metrics needs the role monitor.
  listen: 127.0.0.1:9469

# Drop old records, if a majority of the voters agrees. Without this section the node drops nothing. Read
# docs/operate/retention.md first.
#retention:
  # How long this node keeps a record at least, by its own clock: from 1d to 30y.
  #keep: 400d
  # Consumers, such as archive, that must release a record before this node drops it. Without this key, the status warns
  # while there is an archiver; [] waits for none on purpose. Default: none.
  #wait_for: [archive]

# The search index, in the directory search of data_dir.
search:
  # Whether it has the words of payloads. Without them it is much smaller, and a search for a text reads all records that
  # match its other filters. Default: true.
  words: true
  # Whether it has the values of fields. Without them it is half as large, and a count reads all records that may match.
  # Default: true.
  fields: true
  # Fields with the time of an event, such as [created_at]. They count in this order, before the usual ones. Use the same
  # list on all nodes. Default: [].
  event_time: []

# The daemon's own log, on standard error. Each event is one line.
log:
  # The lowest level that is logged: debug, info, warning or error. Default: info.
  level: info
  # text (key=value pairs) or json (an object). Default: text.
  format: text
