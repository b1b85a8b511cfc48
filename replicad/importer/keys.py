"""Keep the keys of checked files, so that asking the log about them does not take another pass.

Looking up a key costs about half as much as posting its entry, and more in a large log. Beyond the start of a file,
only as many are therefore kept as it takes to find any matches that are too many in a row for a coincidence.
"""

from __future__ import annotations

import marshal
import os
from collections.abc import Iterator, Mapping
from tempfile import SpooledTemporaryFile, gettempdir
from typing import IO

from replicad.importer.files import BadFile
from replicad.importer.hashes import content_of
from replicad.ingest.entry import Entry
from replicad.ingest.imports import CHAIN_BYTES, LOOKUP_ENTRIES, Item

#: Matches are a coincidence only if they are fewer than this in a row, and than one entry in this many.
COINCIDENCE = 5
MEMORY_BYTES = 4 << 20  # about 150,000 keys

_NO_HEADERS: Mapping[str, str] = {}
_NO_CHAIN = bytes(CHAIN_BYTES)


def new_spool() -> IO[bytes]:
    """Return a temporary file for the keys of any number of files."""
    return SpooledTemporaryFile(MEMORY_BYTES)


class Keys:
    """What identifies the entries of a file regardless of their position. Without a spool, nothing is kept."""

    def __init__(self, spool: IO[bytes] | None) -> None:
        self._spool = spool
        self._entries = 0
        self._last: Entry | None = None  # unless it has been kept
        self._extents: list[tuple[int, int]] = []  # position and size
        self._pending: list[tuple[str, str, bytes]] = []

    def add(self, entry: Entry) -> None:
        """Raises BadFile."""
        self._entries += 1
        self._last = entry
        if self._entries <= LOOKUP_ENTRIES or self._entries % COINCIDENCE == 0:
            self._keep_last()

    def finish(self) -> None:
        """Keep the last entry too, with which another export may begin. Raises BadFile."""
        self._keep_last()
        self._flush()

    def _keep_last(self) -> None:
        if self._spool and (entry := self._last):
            self._pending.append((entry.stream_value, entry.key or "", b"" if entry.key else content_of(entry)))
            if len(self._pending) == LOOKUP_ENTRIES:
                self._flush()
        self._last = None

    def _flush(self) -> None:
        if self._spool and self._pending:
            try:
                position = self._spool.seek(0, os.SEEK_END)
                self._extents.append((position, self._spool.write(marshal.dumps(self._pending))))
                self._spool.flush()
            except OSError as exc:
                raise BadFile(f"cannot write to {gettempdir()}: {exc.strerror}; free space, or set TMPDIR") from exc
            self._pending = []

    def batches(self) -> Iterator[list[Item]]:
        """Yield the kept entries, with only enough to derive their keys."""
        for position, size_bytes in self._extents:
            assert self._spool is not None
            self._spool.seek(position)
            keys = marshal.loads(self._spool.read(size_bytes))  # noqa: S302 - written by this process
            yield [
                Item(b"", _NO_HEADERS, stream_value, key, content, b"" if key else _NO_CHAIN)
                for stream_value, key, content in keys
            ]
