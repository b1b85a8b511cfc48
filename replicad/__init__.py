"""replicad: a signed audit log, replicated from a master to its workers over gRPC."""

__version__ = "0.6.0"
