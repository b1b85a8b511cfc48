"""Principal roles. This module is separate so that clients can load the RPC table without the config parser."""

from enum import StrEnum


class Role(StrEnum):
    """A role that can be granted to a principal."""

    READER = "reader"  # may read records and the cluster's status
    WRITER = "writer"  # may post
    ADMIN = "admin"  # may change the master and read the cluster's status
    MONITOR = "monitor"  # may read metrics and the cluster's status, but not records
    NODE = "node"  # may replicate
