"""Parsers for log shipper formats (docs/use/sources.md), used by the gateway and by ``replicad-cli import``.

A parser reads a request body from a :class:`~replicad.ingest.stream.Stream` and yields one *entry* per event. Each
format has a module: batch.py (JSON and lines), hec.py (Splunk), journal.py, kubernetes.py and otlp.py (OpenTelemetry).
options.py selects and configures a parser, and entry.py converts entries to messages. The program that makes the
request is called the *sender*. The fields *inside* a log line are extracted later, by :mod:`replicad.query.formats`.

This package performs no I/O. It imports no program, and neither the store nor the search engine. Start with stream.py,
and then read kubernetes.py, the shortest parser.

Parser output must not change between releases, or a request retried after an upgrade would be stored twice. The
expected output is pinned in tests/vectors/sources.
"""

from __future__ import annotations

from typing import NamedTuple


class Source(NamedTuple):
    """A log shipper endpoint."""

    name: str  # used in log events and metrics
    format: str  # completes the error message "the body is not ..."
    max_bytes: int  # maximum body size; for streamed sources, the size above which an entry is truncated or rejected
    is_streamed: bool = False  # entries are posted as the body arrives, and the body size is unlimited


BATCH = Source("batch", "JSON or lines", max_bytes=16 << 20)
#: Used instead of BATCH when the query string contains `file=` or `log=`.
FILE = Source("batch", "a complete event file", max_bytes=16 << 20, is_streamed=True)
#: Entries that ``replicad-cli import`` has already parsed. The limit leaves room for one of the largest size.
IMPORT = Source("batch", "a request of replicad-cli import", max_bytes=FILE.max_bytes + (4 << 20))
OTLP = Source("otlp", "an OTLP logs request", max_bytes=16 << 20)
KUBERNETES = Source("kubernetes", "an audit.k8s.io EventList", max_bytes=16 << 20, is_streamed=True)
#: The limit is lower because converting an entry to JSON can increase its size eightfold.
JOURNAL = Source("journal", "in the Journal Export Format", max_bytes=4 << 20, is_streamed=True)
#: Streamed, because hosted senders may not let users limit the batch size.
HEC = Source("hec", "an HTTP Event Collector request", max_bytes=16 << 20, is_streamed=True)

HEC_EVENT_PATH = "/services/collector/event"
HEC_RAW_PATH = "/services/collector/raw"

IMPORT_PATH = "/v1/import"

#: Sources keyed by URL path.
SOURCES = {
    "/v1/batch": BATCH,
    IMPORT_PATH: IMPORT,
    "/v1/logs": OTLP,
    "/v1/kubernetes": KUBERNETES,
    "/upload": JOURNAL,
    HEC_EVENT_PATH: HEC,
    HEC_RAW_PATH: HEC,
}

# Additional source names that appear in log events and metrics but have no parser.
WEBHOOK = "webhook"  # /v1/messages with query parameters
OTHER = "other"  # unknown paths
