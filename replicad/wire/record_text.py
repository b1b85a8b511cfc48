"""Format records as CSV and JSON for ``replicad-cli`` and the gateway."""

from __future__ import annotations

import codecs
from binascii import b2a_base64
from collections.abc import Iterator, Sequence
from datetime import tzinfo
from typing import TYPE_CHECKING, NamedTuple

from replicad.text.csv_text import CELL_CHARS, csv_cell
from replicad.text.json_text import time_text, to_json

if TYPE_CHECKING:  # protobuf is slow to import, and offline commands do not need it
    from replicad.wire.records import Record

CSV_HEAD = "\ufeffoffset,time,id,author,headers,payload\r\n"  # Excel needs the byte order mark to detect UTF-8
PART_BYTES = 12 << 10  # payload bytes encoded at a time; must be a multiple of 3 for base64

_FLAG = {True: "true", False: "false"}


class TimeView(NamedTuple):
    """The clock and zone in which a request shows its records.

    The ``time`` of a record in CSV and JSON is always its arrival in UTC, so any other view adds a column.
    """

    is_event: bool = False
    zone: tzinfo | None = None

    @classmethod
    def of(cls, *, clock: str, order: str, zone: tzinfo | None) -> TimeView:
        return cls("event" in (clock, order), zone)

    @property
    def column(self) -> str:
        """The name of the added column, or "" if there is none."""
        if self.is_event:
            return "event_time"
        return "local_time" if self.zone else ""

    @property
    def csv_head(self) -> str:
        return CSV_HEAD.replace("\r", f",{self.column}\r") if self.column else CSV_HEAD

    def csv_line(self, record: Record, time_fields: Sequence[str]) -> str:
        """Like :func:`record_csv`, with the added column. ``time_fields`` is the nodes' search.event_time."""
        if not self.column:
            return record_csv(record)
        line = record_csv(record).removesuffix("\r\n")
        return f"{line},{self._time(record, time_fields) or ''}\r\n"

    def json_line(self, record: Record, time_fields: Sequence[str]) -> str:
        """Like :func:`record_json`, with the added field."""
        line = record_json(record).removesuffix("}")
        return f'{line},"{self.column}":{to_json(self._time(record, time_fields))}}}'

    def _time(self, record: Record, time_fields: Sequence[str]) -> str | None:
        if not self.is_event:
            return time_text(record.time_ms, self.zone)
        from replicad.query.event import Event, time_fields_with  # noqa: PLC0415 - the parsers load slowly

        event = Event(record, time_fields_with(time_fields))
        if "true" in event.values("@undated"):
            return None
        return time_text(event.time_ms("@event_time"), self.zone)


def record_csv(record: Record) -> str:
    """Format a record as one line with the columns in CSV_HEAD."""
    headers = ", ".join(f"{key}={value}" for key, value in record.headers.items())
    is_secret = record.encrypted and not record.decrypted
    # A character takes up to 4 bytes. Keep one extra character so that csv_cell() marks the cell as truncated.
    beginning = record.payload[: 4 * (CELL_CHARS + 1)]
    payload = "(encrypted)" if is_secret else beginning.decode(errors="backslashreplace")
    if record.erased:
        payload = "(erased)"
    cells = ",".join(map(csv_cell, (record.id, record.author, headers, payload)))
    return f"{record.offset},{time_text(record.time_ms)},{cells}\r\n"


def record_json(record: Record) -> str:
    """Return a record as a JSON object."""
    # Formatting by hand is twice as fast as encoding a dict, measured over a million records.
    text = record.text
    text_field = "" if text is None else f',"text":{to_json(text)}'
    headers = to_json(dict(record.headers)) if record.headers else "{}"
    extracted = f'"extracted":{to_json(dict(record.extracted))},' if record.extracted else ""
    undecided = '"undecided":true,' if record.undecided else ""
    return (
        f'{{"offset":{record.offset},"epoch":{record.epoch},"time":"{time_text(record.time_ms)}",'
        f'"id":{to_json(record.id)},"stream":"{record.stream}","author":{to_json(record.author)},'
        f'"headers":{headers},{extracted}{undecided}"committed":{_FLAG[record.committed]},'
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
