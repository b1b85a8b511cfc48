"""Single-machine clusters: the ``replicad dev`` command, and :class:`DevCluster` for tests and benchmarks.

layout.py creates the keys, configs and token. process.py manages a single node, and cluster.py manages all of them.
gateway.py and archive.py run the HTTP gateway and the archiver. status.py checks readiness, and commands.py defines the
command line.
"""

from replicad.dev.cluster import DevCluster
from replicad.dev.commands import main
from replicad.dev.layout import DevNode, create, free_ports, load

__all__ = ["DevCluster", "DevNode", "create", "free_ports", "load", "main"]
