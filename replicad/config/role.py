"""The roles of callers. Clients need them for the table of RPCs, and should not have to load the config's parser."""

from enum import StrEnum


class Role(StrEnum):
    """A role of a principal."""

    READER = "reader"  # may read records and the cluster's status
    WRITER = "writer"  # may post
    ADMIN = "admin"  # may change the master and read the cluster's status
    MONITOR = "monitor"  # may read the metrics and the cluster's status, and no record
    NODE = "node"  # may replicate
