"""Format records as JSON for ``replicad-cli`` and the gateway."""

from __future__ import annotations

import codecs
import json
from binascii import b2a_base64
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # protobuf is slow to import, and offline commands do not need it
    from replicad.wire.records import Record

#: The encoder for results and errors. Its output is pure ASCII, so it displays in any locale and terminal.
to_json = json.JSONEncoder(separators=(",", ":")).encode

PART_BYTES = 12 << 10  # payload bytes encoded at a time; must be a multiple of 3 for base64

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_FLAG = {True: "true", False: "false"}


def record_json(record: Record) -> str:
    """Return a record as a JSON object."""
    # Formatting by hand is twice as fast as encoding a dict, measured over a million records.
    text = record.text
    text_field = "" if text is None else f',"text":{to_json(text)}'
    headers = to_json(dict(record.headers)) if record.headers else "{}"
    extracted = f'"extracted":{to_json(dict(record.extracted))},' if record.extracted else ""
    return (
        f'{{"offset":{record.offset},"epoch":{record.epoch},"time":"{time_text(record.time_ms)}",'
        f'"id":{to_json(record.id)},"stream":"{record.stream}","author":{to_json(record.author)},'
        f'"headers":{headers},{extracted}"committed":{_FLAG[record.committed]},'
        f'"encrypted":{_FLAG[record.encrypted]},"decrypted":{_FLAG[record.decrypted]},"erased":{_FLAG[record.erased]},'
        f'"payload":"{b2a_base64(record.payload, newline=False).decode()}"{text_field}}}'
    )


def record_parts(record: Record) -> Iterator[str]:
    """Yield the output of :func:`record_json` in small chunks.

    The JSON can be more than seven times the size of the payload, so the gateway streams it instead of holding it all
    in memory.
    """
    payload = record.payload
    if len(payload) <= PART_BYTES:
        yield record_json(record)
        return
    starts = range(0, len(payload), PART_BYTES)
    head, payload_key, _ = record_json(record._replace(payload=b"")).rpartition('"payload":"')
    yield head + payload_key
    for start in starts:
        yield b2a_base64(payload[start : start + PART_BYTES], newline=False).decode()
    if record.text is not None:
        yield '","text":"'
        # iterdecode() handles characters that are split across chunks.
        for text in codecs.iterdecode((payload[start : start + PART_BYTES] for start in starts), "utf-8"):
            yield to_json(text)[1:-1]  # strip the quotes
    yield '"}'


@lru_cache(maxsize=16)  # all records in a batch share a timestamp
def time_text(time_ms: int) -> str:
    """Format Unix milliseconds as an ISO 8601 UTC timestamp with millisecond precision."""
    try:
        moment = _EPOCH + timedelta(milliseconds=time_ms)
    except OverflowError:  # after the year 9999: the clock was wrong, but the record can still be shown
        return f"{time_ms}ms"
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{time_ms % 1000:03}Z"
