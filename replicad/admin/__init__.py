"""Logic shared by the operator tools: ``replicad-cli``, the web UI and ``replicad dev``. Not a public API.

status/ queries all nodes and computes the cluster verdict. maintenance.py determines which nodes are safe to restart or
remove, leadership.py plans promotions and switchovers, rotation.py rotates signing keys, and doctor/ diagnoses a host.
new_cluster.py generates a cluster's keys and configs, which bundle.py packages and installs. Option parsing and output
are left to the callers.
"""
