"""Limits and names that apply to every log, regardless of its config. This module imports nothing."""

MAX_INT64 = (1 << 63) - 1  # the largest offset, size, epoch or time in ms: the largest integer of SQLite
MAX_UINT32 = (1 << 32) - 1  # the largest timeout in ms that a request can carry
MAX_PAYLOAD_BYTES = 64 << 20  # the largest limits.payload: a node holds several copies of a payload in memory
LEVELS = ("committed", "local", "linearizable")  # of a read; a tail has only the first two

#: The format of the log that a worker reports in its promise: it knows histories and leaves of version 2. A master
#: refuses a worker with a lower one.
FORMAT = 2

#: Epochs that a restored node skips. The cluster may have used some after the backup, and other records must not get
#: the same epoch. A master uses one epoch at each start, so this number is enough for years.
EPOCHS_SKIPPED = 1_000_000
