"""replicad: a tamper-evident audit log, replicated from a master to workers over gRPC."""

__version__ = "0.10.0"
