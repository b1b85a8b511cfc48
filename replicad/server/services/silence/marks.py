"""Recognize marks: the periodic messages with which a sender asks to be monitored."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from replicad.log.block import contents_bytes
from replicad.log.record import decode_headers, encode_headers
from replicad.search.offsets import cut_at_multiples
from replicad.storage.store import Readable

SCAN_BYTES = 1 << 30  # about a million journal entries, which take a few seconds to read
SPAN_RECORDS = 4096
STEP_BYTES = 4 << 20

_MARK = {"identifier": "replicad-mark"}  # the gateway copies a journal entry's SYSLOG_IDENTIFIER to this header
_ENCODED_MARK = encode_headers(_MARK)


def has_mark(headers: Sequence[bytes]) -> bool:
    """Return whether any of these validated, encoded headers belong to a mark."""
    if _ENCODED_MARK not in b"".join(headers):  # fast path: no need to inspect each message
        return False
    # Decode, because the bytes could be part of another header's value, which an outsider may have chosen.
    return any(_MARK.items() <= decode_headers(encoded).items() for encoded in set(headers) if _ENCODED_MARK in encoded)


def scan_for_marks(log: Readable, offsets: range) -> Iterator[set[str]]:
    """Yield the authors of the marks in the last SCAN_BYTES of these records, after each short read.

    Raises StorageError, OffsetExpired or ValueError.
    """
    scanned_bytes = 0
    for span in cut_at_multiples(offsets[::-1], SPAN_RECORDS):
        unread = span[::-1]  # the store reads only forward
        while unread and scanned_bytes < SCAN_BYTES:
            blocks = log.blocks([unread], max_bytes=STEP_BYTES)
            if not blocks:  # a new master has truncated the log
                break
            scanned_bytes += contents_bytes(blocks)
            unread = range(blocks[-1].end, unread.stop)
            decoded = [block.decode() for block in blocks if _ENCODED_MARK in block.content]
            yield {
                arrival.author.decode()
                for block in decoded
                for arrival, headers in zip(block.arrivals, block.headers, strict=True)
                if has_mark([headers])
            }
        if scanned_bytes >= SCAN_BYTES:
            return
