"""The formats of log shippers (docs/use/sources.md). No module of this package does I/O.

A parser reads a :class:`~replicad.gateway.sources.stream.Stream`, and yields entries. entry.py turns them into
messages. A parser must make the same entry of the same input in every release: otherwise a retry after an upgrade is
stored again. tests/vectors/sources has the fixed results.
"""

from __future__ import annotations

from typing import NamedTuple


class Source(NamedTuple):
    """A route for log shippers."""

    name: str  # in the log and in metrics
    format: str  # for error messages
    max_bytes: int  # a larger body is refused; if it is streamed, a larger entry is cut or refused
    is_streamed: bool = False  # entries are posted while the body arrives, and its size has no limit


BATCH = Source("batch", "JSON or lines", 16 << 20)
FILE = Source("batch", "a complete file of events", 16 << 20, is_streamed=True)  # the same route, with `file=`
OTLP = Source("otlp", "an OTLP request with logs", 16 << 20)
KUBERNETES = Source("kubernetes", "an EventList of audit.k8s.io", 16 << 20, is_streamed=True)
JOURNAL = Source("journal", "in the Journal Export Format", 4 << 20, is_streamed=True)  # as JSON, up to 8 times as much
SOURCES = {"/v1/batch": BATCH, "/v1/logs": OTLP, "/v1/kubernetes": KUBERNETES, "/upload": JOURNAL}

WEBHOOK = "webhook"  # the name for /v1/messages with a query
OTHER = "other"  # the name for a path that does not exist
