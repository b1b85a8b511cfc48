"""A cluster on one machine: ``replicad dev``, and :class:`DevCluster` for tests and benchmarks.

layout.py creates the files (keys, configurations, token), process.py runs one node, cluster.py all nodes,
gateway.py the HTTP gateway, and archive.py the archiver. status.py asks whether the cluster is ready, and
commands.py is the command line.
"""

from replicad.dev.cluster import DevCluster
from replicad.dev.commands import main
from replicad.dev.layout import DevNode, create, free_ports, load

__all__ = ["DevCluster", "DevNode", "create", "free_ports", "load", "main"]
