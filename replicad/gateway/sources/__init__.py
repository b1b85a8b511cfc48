"""The formats of log shippers (docs/use/sources.md). No module of this package does I/O.

A *source* is a route of the gateway with its format, and a *sender* is a program that sends to it. A parser reads the
body of a request from a :class:`~replicad.gateway.sources.stream.Stream`, and yields an *entry* for each event in it.
entry.py turns entries into the messages that are posted.

A parser must make the same entry of the same input in every release: otherwise a retry after an upgrade is stored
again. tests/vectors/sources has the fixed results.
"""

from __future__ import annotations

from typing import NamedTuple


class Source(NamedTuple):
    """A route for log shippers."""

    name: str  # in the log and in metrics
    format: str  # completes the error message "the body is not ..."
    max_bytes: int  # a larger body is refused; if it is streamed, a larger entry is cut or refused
    is_streamed: bool = False  # entries are posted while the body arrives, and its size has no limit


BATCH = Source("batch", "JSON or lines", max_bytes=16 << 20)
#: The same route as BATCH, if the query has `file=`.
FILE = Source("batch", "a complete file of events", max_bytes=16 << 20, is_streamed=True)
OTLP = Source("otlp", "an OTLP request with logs", max_bytes=16 << 20)
KUBERNETES = Source("kubernetes", "an EventList of audit.k8s.io", max_bytes=16 << 20, is_streamed=True)
#: Its limit is lower, because an entry can become 8 times as large when it is converted to JSON.
JOURNAL = Source("journal", "in the Journal Export Format", max_bytes=4 << 20, is_streamed=True)

#: The sources by the path of their URL.
SOURCES = {"/v1/batch": BATCH, "/v1/logs": OTLP, "/v1/kubernetes": KUBERNETES, "/upload": JOURNAL}

# The log and the metrics have two more names of sources, which need no parser.
WEBHOOK = "webhook"  # for /v1/messages with a query
OTHER = "other"  # for a path that does not exist
