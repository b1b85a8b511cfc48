"""The roles that a principal can have.

They are defined in a separate module so that clients can import the RPC table without importing the config parser.
"""

from enum import StrEnum


class Role(StrEnum):
    """A role that can be granted to a principal."""

    READER = "reader"  # may read records and the cluster's status
    WRITER = "writer"  # may post
    ADMIN = "admin"  # may change the master and read the cluster's status
    MONITOR = "monitor"  # may read metrics and the cluster's status, but not records
    NODE = "node"  # may replicate
