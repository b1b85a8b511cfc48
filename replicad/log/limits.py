"""Limits and names that apply to every log, regardless of its config. This module imports nothing."""

MAX_INT64 = (1 << 63) - 1  # SQLite's largest integer, which bounds offsets, sizes, epochs and timestamps
MAX_UINT32 = (1 << 32) - 1  # the largest timeout in ms that a request can carry
MAX_PAYLOAD_BYTES = 64 << 20  # upper bound for limits.payload, because a node holds several copies in memory

# Read consistency levels, each starting with the default.
LEVELS = ("confirmed", "committed", "linearizable", "local")
COMMITTED_LEVELS = ("confirmed", "committed", "linearizable")  # for results that must not change between requests
TAIL_LEVELS = ("committed", "local")  # a tail is unbounded, so it has no size to confirm

#: The log format version that a worker reports in its promise. Version 2 supports histories and version 2 leaves. The
#: master rejects workers that report an older format.
FORMAT = 2

#: The number of epochs that a restored node skips to avoid reusing any that the cluster used after the backup. Each
#: master start consumes one epoch, so this is enough for years.
EPOCHS_SKIPPED = 1_000_000
