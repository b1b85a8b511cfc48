"""Parse Kubernetes audit webhook requests, which contain an audit.k8s.io/v1 EventList.

Kubernetes API clients control much of an event's content, including its auditID. The parser therefore does not limit
the size or nesting depth of the list. Otherwise, a client could keep an event out of the log by exceeding the limit.

The parser is a cooperative generator; see stream.py.
"""

from __future__ import annotations

from collections.abc import Iterator

from replicad.ingest import KUBERNETES
from replicad.ingest.batch import Selection
from replicad.ingest.entry import TRUNCATED, Entry, Flaw, marked
from replicad.ingest.json_stream import elements_at
from replicad.ingest.stream import Stream
from replicad.log.source_ids import HASH_CHARS

_SELECTION = Selection(
    key=[("stageTimestamp",), ("auditID",)], headers={"user": ("user", "username"), "verb": ("verb",)}
)


def parse_events(stream: Stream, *, max_bytes: int = KUBERNETES.max_bytes) -> Iterator[Entry | None]:
    """Yield events as they arrive, truncated to ``max_bytes``. Raises ValueError."""
    for event in elements_at(stream, ("items",), keep_bytes=max_bytes):
        if event is None:
            yield None
            continue
        entry = yield from _SELECTION.entry(event.content)
        if event.cut_bytes:
            # Truncation removes stageTimestamp, which is near the end, so use the discarded bytes' hash as the key.
            headers = {**entry.headers, TRUNCATED: str(event.cut_bytes)}
            cut_hash = event.cut_hash[:HASH_CHARS]
            entry = Entry(f"{TRUNCATED}/{cut_hash}", entry.payload, headers, hash_in_key=cut_hash)
        yield entry if entry.key else marked(entry, Flaw.NO_ID)
