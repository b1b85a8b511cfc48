"""The requests of the Kubernetes API server's audit webhook: an EventList of audit.k8s.io/v1.

Callers of the Kubernetes API choose much of an event, also its auditID. They must not be able to hide one by its size
or its depth, so the list has no limits.

An *entry* is one event of the body. Its *key* identifies it at the sender, and entry.py derives the record's id from
it, so that a retry is not stored twice. The parser yields None to let other requests run, as stream.py explains.
"""

from __future__ import annotations

from collections.abc import Iterator

from replicad.gateway.sources import KUBERNETES
from replicad.gateway.sources.batch import Selection
from replicad.gateway.sources.entry import TRUNCATED, Entry, Flaw, marked
from replicad.gateway.sources.json_stream import elements_at
from replicad.gateway.sources.stream import Stream
from replicad.log.source_ids import HASH_CHARS

_SELECTION = Selection(
    key=[("stageTimestamp",), ("auditID",)], headers={"user": ("user", "username"), "verb": ("verb",)}
)


def parse_events(stream: Stream, *, max_bytes: int = KUBERNETES.max_bytes) -> Iterator[Entry | None]:
    """Yield each event when it has arrived, cut at ``max_bytes``. Raises ValueError."""
    for event in elements_at(stream, ("items",), keep_bytes=max_bytes):
        if event is None:
            yield None
            continue
        entry = yield from _SELECTION.entry(event.content)
        if event.cut_bytes:
            # stageTimestamp is near the end of an event, and was cut off. The hash of the missing bytes is the key.
            headers = {**entry.headers, TRUNCATED: str(event.cut_bytes)}
            cut_hash = event.cut_hash[:HASH_CHARS]
            entry = Entry(f"{TRUNCATED}/{cut_hash}", entry.payload, headers, hash_in_key=cut_hash)
        yield entry if entry.key else marked(entry, Flaw.NO_ID)
