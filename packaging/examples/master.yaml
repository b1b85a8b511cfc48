# Example config for the master, the node that accepts posts. Most optional keys are omitted; for the full list, see
# replicad.yaml(5) or replicad.yaml in this directory.
#
#   replicad-cli keys generate node-1 --out /etc/replicad/node.key     # prints the public_key for all configs
#   install -m 0600 node.env /etc/replicad/     # contains AUTH_TOKEN=..., the same for all nodes
#   replicad --config /etc/replicad.yaml --check-config
#   sudo -u replicad replicad-cli init     # once, for a new cluster
#   systemctl start replicad     # the first epoch begins when all voters are running

cluster: example
node: node-1
role: master
listen: 127.0.0.1:50052
data_dir: /var/lib/replicad
key: /etc/replicad/node.key

# Write audit records of reads and cluster changes to the log.
audit:
  events: [master, nodes, keys, tokens, logins, reads]

# Serve /metrics for Prometheus, and /livez, /readyz and /syncz for probes. Nodes on one host need different ports.
metrics:
  listen: 127.0.0.1:9469

# Must be the same on all nodes.
nodes:
  - name: node-1
    address: 127.0.0.1:50052
    public_key: node-1+00000000+PUT-THE-LINE-OF-NODE-1-HERE
  - name: node-2
    address: 127.0.0.1:50053
    public_key: node-2+00000000+PUT-THE-LINE-OF-NODE-2-HERE
  - name: node-3
    address: 127.0.0.1:50054
    public_key: node-3+00000000+PUT-THE-LINE-OF-NODE-3-HERE

# Reject posts unless a majority of voters is reachable, even with manual failover or fewer than three voters.
min_nodes: majority
