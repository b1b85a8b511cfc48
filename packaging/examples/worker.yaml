# A worker: keeps a copy of the master's log, counts for write concerns, serves reads. What has a default is left out;
# replicad.yaml(5), and replicad.yaml beside this file, have every key.
#
#   replicad-cli keys generate node-2 --out /etc/replicad/node.key     # prints the line for every node's nodes
#   replicad --config /etc/replicad.yaml --check-config
#   systemctl start replicad     # comes back when it listens; the master calls it

cluster: example
node: node-2
role: worker
listen: 127.0.0.1:50053
data_dir: /var/lib/replicad
key: /etc/replicad/node.key

# /metrics for Prometheus, /livez and /readyz for probes. Each node of a host needs its own port.
metrics:
  listen: 127.0.0.1:9470

# The same on all nodes.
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
