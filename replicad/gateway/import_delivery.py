"""Post or look up the entries that ``replicad-cli import`` has prepared (ingest/imports.py)."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping
from typing import Any

from replicad.errors import BadRequest
from replicad.gateway.delivery import Delivery
from replicad.ingest.entry import id_of
from replicad.ingest.imports import LOOKUP_ENTRIES, runs_in
from replicad.log.record import decode_headers

ENTRIES_PER_PAUSE = 500  # about 5 ms


class ImportDelivery(Delivery):
    """Serves one request. The arguments are those of :class:`Delivery`."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, defaults=self, **options)
        self._labels: Mapping[str, str] = {}

    def next_headers(self, _line: bytes, /) -> Mapping[str, str]:
        return self._labels

    async def post(self, body: bytes) -> dict[str, object]:
        """Store the entries, and return each file's number, records and duplicates. Raises ServiceError."""
        records = Counter[int]()
        pause_at = 0
        for run in runs_in(body):
            self._labels = run.labels
            self._origin = run.origin
            before = self._queued
            for entry in run.entries(self._sender, self._routing.stream_for(run.stream_value)):
                await self.add(entry)
            records[run.origin] += self._queued - before
            if self._queued >= pause_at:
                pause_at = self._queued + ENTRIES_PER_PAUSE
                await asyncio.sleep(0)
        await self.flush()
        return {"files": [[origin, count, self._duplicates_by_origin[origin]] for origin, count in records.items()]}

    async def look_up(self, body: bytes) -> dict[str, object]:
        """Return what the log has under each entry's ID or key; see Match in importer/upload.py."""
        ids: list[str] = []
        for run in runs_in(body):
            stream = self._routing.stream_for(run.stream_value)
            ids += [id_of(entry, self._sender, stream=stream) for entry in run.entries(self._sender, stream)]
            if len(ids) > LOOKUP_ENTRIES:
                raise BadRequest(f"too many entries; look up at most {LOOKUP_ENTRIES} at once")
        headers: dict[bytes, int] = {}  # consecutive records usually share theirs
        matches = []
        for record in await self._cluster.find_own(self._token, ids):
            is_exact = record.id.startswith(ids[record.index])
            is_split = record.id.startswith(f"{ids[record.index]}.")
            number = headers.setdefault(record.headers, len(headers))
            matches.append([record.index, number, is_exact, is_split, record.has_namesakes])
        return {"matches": matches, "headers": list(map(decode_headers, headers))}
