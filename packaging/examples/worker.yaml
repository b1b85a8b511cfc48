# Example config for a worker, which replicates the master's log, counts toward write concerns and serves reads. Most
# optional keys are omitted; for the full list, see replicad.yaml(5) or replicad.yaml in this directory.
#
#   replicad-cli keys generate node-2 --out /etc/replicad/node.key     # prints the public_key for all configs
#   install -m 0600 node.env /etc/replicad/     # contains AUTH_TOKEN=..., the same for all nodes
#   replicad --config /etc/replicad.yaml --check-config
#   systemctl start replicad     # returns once the node is following a master, or after 3 s

cluster: example
node: node-2
role: worker
listen: 127.0.0.1:50053
data_dir: /var/lib/replicad
key: /etc/replicad/node.key

# Write audit records of reads and cluster changes to the log.
audit:
  events: [master, nodes, keys, tokens, logins, reads]

# Serve /metrics for Prometheus, and /livez, /readyz and /syncz for probes. Nodes on one host need different ports.
metrics:
  listen: 127.0.0.1:9470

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
