"""The Record type returned to readers, and the encoding of responses that carry records.

A response contains blocks (:mod:`replicad.log.block`). Decoding one record at a time in Python would dominate the cost
of a read, so each block is decoded into columns (all offsets, all IDs and so on) that are then zipped into records.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from itertools import groupby, repeat
from types import MappingProxyType
from typing import Any, cast

from replicad.errors import PayloadErased
from replicad.log.block import Block, EncodedBlock, join_blocks
from replicad.log.body import decode_records
from replicad.log.parsing import malformed, parse_peer
from replicad.log.record import ENCRYPTION_HEADER, StoredRecord, decode_headers, parse_leaf
from replicad.log.splice import bytes_field, integer_field
from replicad.query.record import EMPTY, RecordData
from replicad.wire.v1 import log_pb2

_COMMIT_SIZE_FIELD = log_pb2.ListResponse.COMMIT_SIZE_FIELD_NUMBER


class Record(RecordData):
    """A record read from the log. Encrypted records are decrypted if the client has the key.

    Attributes:
        offset: The record's zero-based position in the log.
        epoch: The epoch of the master that wrote the record.
        time_ms: When the master accepted the record, in Unix milliseconds according to the master's clock.
        id: The unique message ID.
        author: The name of the principal that posted the message.
        headers: The message headers, as a read-only mapping.
        payload: The message content, or the ciphertext if the record is ``encrypted`` and not ``decrypted``.
        committed: False if the record may still be lost. Only reads at the "local" level return such records.
        encrypted: Whether the record is stored encrypted.
        decrypted: Whether the client decrypted the record, restoring the original payload and headers.
        extracted: The named groups that the read's ``extract`` expression matched in this record.
        undecided: True if the record only may match the query, because its event is too large to evaluate.

    Example:
        >>> posted = await client.post({"total": 42}, headers={"kind": "order"})
        >>> record = await client.get(posted.id)
        >>> record.payload, record.json(), record.headers["kind"]
        (b'{"total":42}', {'total': 42}, 'order')
    """

    __slots__ = ()

    def __reduce__(self) -> tuple[Any, ...]:
        """Support pickling by converting the read-only headers to a dict."""
        return _restored, tuple(self._replace(headers=dict(self.headers), extracted=dict(self.extracted)))

    @property
    def text(self) -> str | None:
        """The payload as text, or None if it is not valid UTF-8 or is still encrypted."""
        if self.encrypted and not self.decrypted:
            return None
        try:
            return self.payload.decode("utf-8")
        except UnicodeDecodeError:
            return None

    def json(self) -> Any:
        """Return the payload, parsed as JSON.

        Raises:
            PayloadErased: The record has been erased. This is a ValueError.
            ValueError: The payload is not JSON, or is still encrypted.
        """
        if self.erased:
            raise PayloadErased(
                f"the payload of the record at offset {self.offset} has been erased; check record.erased first, or "
                'exclude such records with query="@erased:false"'
            )
        if self.encrypted and not self.decrypted:
            raise ValueError(
                f"the record at offset {self.offset} is encrypted; configure the client with the matching encryption "
                "key"
            )
        try:
            return json.loads(self.payload)
        except (ValueError, RecursionError) as exc:
            raise ValueError(f"the record at offset {self.offset} is not JSON: {exc}") from exc

    def event_time(self, time_fields: Sequence[str] = ()) -> datetime:
        """Return when the event occurred, in UTC, or when the record arrived if it contains no timestamp.

        Nodes apply the same rules (docs/reference/search.md), except that they cannot read encrypted payloads.

        Args:
            time_fields: The nodes' ``search.event_time`` setting, if any. :class:`Explanation` reports it.

        Example:
            >>> posted = await client.post({"time": "2025-03-14T10:30:00+01:00"})
            >>> print((await client.get(posted.id)).event_time())
            2025-03-14 09:30:00+00:00
        """
        from replicad.query import event, times  # noqa: PLC0415 - the parsers load slowly

        time_ms = event.Event(self, event.time_fields_with(time_fields)).time_ms(event.EVENT_TIME)
        return times.EPOCH + timedelta(milliseconds=time_ms)


def _restored(*values: Any) -> Record:
    """Rebuild a pickled record."""
    record = Record(*values)
    return record._replace(headers=MappingProxyType(record.headers))


#: Like Record(*values), but bypasses the Python-level __new__, which would dominate the cost.
_make_record = cast("partial[Record]", partial(tuple.__new__, Record))


def encode_list_response(commit_size: int, blocks: Sequence[EncodedBlock] = (), *, stale: bool = False) -> bytes:
    """Encode a ListResponse message. For speed, each block is copied into it once, without being parsed."""
    parts = integer_field(_COMMIT_SIZE_FIELD, commit_size)
    if stale:
        parts += integer_field(log_pb2.ListResponse.STALE_FIELD_NUMBER, 1)
    for block in blocks:
        head = log_pb2.Block(first_offset=block.first_offset, count=block.count).SerializeToString()
        content = bytes_field(log_pb2.Block.CONTENT_FIELD_NUMBER, (block.content,))
        parts += bytes_field(log_pb2.ListResponse.BLOCKS_FIELD_NUMBER, (head, *content))
    return b"".join(parts)


def decode_list_response(data: bytes) -> tuple[int, list[list[Record]]]:
    """Decode a ListResponse message. Return the commit size and the records, grouped by consecutive offsets.

    Raises PeerError if the message is malformed.
    """
    response = parse_peer(log_pb2.ListResponse, data)
    commit_size = response.commit_size
    try:
        lists = [block_records(block, commit_size) for block in _joined_blocks(response.blocks)]
    except (ValueError, struct.error) as exc:  # an invalid block or header
        raise malformed(f"a record is invalid: {exc}") from exc
    return commit_size, lists


def _joined_blocks(messages: Iterable[log_pb2.Block]) -> list[Block]:
    """Decode blocks and merge those with consecutive offsets, to reduce the per-block overhead for readers."""
    runs: list[list[Block]] = []
    for message in messages:
        block = EncodedBlock(message.first_offset, message.count, salts=b"", content=message.content).decode()
        if runs and runs[-1][-1].end == block.first_offset:
            runs[-1].append(block)
        else:
            runs.append([block])
    return [join_blocks(run) for run in runs]


def block_records(block: Block, commit_size: int, offsets: Sequence[int] = ()) -> list[Record]:
    """Convert a block to a list of records. Raises ValueError if a record is invalid.

    If the records are not consecutive, pass their ascending ``offsets``.
    """
    if not b"".join(block.ids).isascii():
        raise ValueError("an ID is not ASCII")
    epochs: list[int] = []
    times: list[int] = []
    authors: list[str] = []
    for arrival, run in groupby(block.arrivals):
        count = len(list(run))
        epochs += [arrival.epoch] * count
        times += [arrival.time_ms] * count
        authors += [arrival.author.decode()] * count
    columns = (offsets or range(block.first_offset, block.end), epochs, times, map(bytes.decode, block.ids), authors)
    return _zip_records(columns, headers=block.headers, payloads=block.payloads, commit_size=commit_size)


def body_records(body: bytes, commit_size: int) -> list[Record]:
    """Decode the body of a batch. Raises PeerError if it is malformed."""
    records = decode_records(body)
    try:
        # Transpose the leaves into columns. Readers do not need the version, payload length or digests.
        _, epochs, offsets, times, _, _, _, ids, authors = zip(*map(parse_leaf, records.leaves), strict=True)
        columns = (offsets, epochs, times, ids, authors)
        return _zip_records(columns, headers=records.headers, payloads=records.payloads, commit_size=commit_size)
    except (ValueError, struct.error) as exc:
        raise malformed(f"a record is invalid: {exc}") from exc


def committed_record(stored: StoredRecord) -> Record:
    """Convert a committed record from the local store to a Record."""
    leaf = parse_leaf(stored.leaf)
    headers = MappingProxyType(decode_headers(stored.headers))
    return Record(
        offset=leaf.offset,
        epoch=leaf.epoch,
        time_ms=leaf.time_ms,
        id=leaf.id,
        author=leaf.author,
        headers=headers,
        payload=stored.payload,
        committed=True,
        encrypted=ENCRYPTION_HEADER in headers,
    )


def _zip_records(
    columns: _Columns, *, headers: Sequence[bytes], payloads: Sequence[bytes], commit_size: int
) -> list[Record]:
    """Assemble one or more ascending records from columns. Raises ValueError if any headers are invalid."""
    offsets, *_ = columns
    if offsets[0] < commit_size <= offsets[-1]:
        committed: Iterable[bool] = [offset < commit_size for offset in offsets]
    else:
        committed = repeat(offsets[-1] < commit_size)
    decoded_headers, encrypted = _headers_of(headers)
    not_decrypted = repeat(False)
    of_query = (repeat(EMPTY), repeat(False))  # extracted and undecided
    rows = zip(*columns, decoded_headers, payloads, committed, encrypted, not_decrypted, *of_query, strict=False)
    return list(map(_make_record, rows))


#: offsets, epochs, times, IDs, authors
_Columns = tuple[Sequence[int], Iterable[int], Iterable[int], Iterable[str], Iterable[str]]


def _headers_of(encoded: Sequence[bytes]) -> tuple[Iterable[Mapping[str, str]], Iterable[bool]]:
    """Return the headers of each record, and whether its payload is encrypted."""
    if not any(encoded):
        return repeat(EMPTY), repeat(False)
    # Records with equal headers share one mapping, which is why it is read-only.
    decoded = {data: MappingProxyType(decode_headers(data)) for data in set(encoded)}
    all_headers = [decoded[data] for data in encoded]
    return all_headers, [ENCRYPTION_HEADER in headers for headers in all_headers]
