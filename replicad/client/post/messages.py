"""Check messages and cut them into frames. See :mod:`replicad.client.post.poster` for an overview.

A frame is a group of messages that travels in one request. For speed, the input of ``post_many`` is checked and encoded
a whole list at a time. An invalid message does not stop the others: its error takes its place between the frames.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, islice
from operator import add
from typing import NamedTuple, cast

from replicad.client.ids import UuidV7Source
from replicad.client.types import NewMessage, Payload
from replicad.errors import BadRequest
from replicad.log.record import are_valid_ids, encode_each_once, encode_headers, header_key_fault, id_fault

FRAME_BYTES = 512 << 10  # of payloads and headers; larger frames only delay the first answer
FRAME_MESSAGES = 4096  # the server needs about 1 us for each message, and other clients wait meanwhile
FIRST_READ = 64  # messages that are read before their size is known

# Sorted keys: equal dicts must give equal payloads, or a repeated post would be a conflict.
_to_json = json.JSONEncoder(sort_keys=True, separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode

BulkMessage = Payload | NewMessage


class Content(NamedTuple):
    """The messages of a frame, as parallel lists. ``headers`` is empty if no message has any."""

    ids: list[str]
    payloads: list[bytes]
    headers: list[bytes]  # in their canonical encoding
    size_bytes: int  # of payloads and headers


Part = Content | BadRequest  # a frame of the input of post_many, or the error of an invalid message


def payload_bytes(payload: object) -> bytes:
    """Return the payload as bytes. Raises BadRequest unless it is bytes, text or a mapping of JSON values."""
    if isinstance(payload, bytes | bytearray | memoryview):
        return bytes(payload)
    if isinstance(payload, str):
        try:
            return payload.encode()
        except UnicodeEncodeError as exc:
            raise BadRequest(f"payload can't be encoded as UTF-8: {exc}") from exc
    if isinstance(payload, Mapping):
        try:
            return _to_json(dict(payload)).encode()
        except (TypeError, ValueError, RecursionError) as exc:
            raise BadRequest(f"payload can't be encoded as JSON: {exc}; convert the value, for example to str") from exc
    if isinstance(payload, BadRequest):  # from _frozen()
        raise payload
    raise BadRequest(f"payload is {type(payload).__name__}; give bytes, str or a dict")


def checked_id(message_id: str) -> str:
    """Return the id. Raises BadRequest if the log would refuse it."""
    fault = id_fault(message_id) if isinstance(message_id, str) else f"id is {type(message_id).__name__}; give a str"
    if fault is not None:
        raise BadRequest(fault)
    return message_id


def headers_bytes(headers: Mapping[str, str] | None) -> bytes:
    """Return the headers in their canonical encoding. Raises BadRequest for too many, too long or reserved ones."""
    encoded = record_headers_bytes(headers)
    for key in headers or ():
        fault = header_key_fault(key)
        if fault is not None:
            raise BadRequest(fault)
    return encoded


def record_headers_bytes(headers: Mapping[str, str] | None) -> bytes:
    """As :func:`headers_bytes`, but reserved keys are allowed, as a record can have them."""
    try:
        return encode_headers(headers) if headers else b""
    except ValueError as exc:
        raise BadRequest(f"headers: {exc}") from exc
    except (AttributeError, TypeError) as exc:
        raise BadRequest(f"headers is {headers!r:.100}; use a mapping of text to text, such as a dict") from exc


@dataclass(slots=True)
class Snapshot:
    """Messages that are read and not checked yet. The caller may reuse a buffer or a dict meanwhile, so it has copies.

    They are in parallel lists, because an object for each message would keep the garbage collector busy.
    """

    payloads: list[Payload] = field(default_factory=list)
    ids: list[str | None] = field(default_factory=list)
    headers: list[Mapping[str, str] | None] = field(default_factory=list)

    def __len__(self) -> int:
        return len(self.payloads)

    def __getitem__(self, part: slice) -> Snapshot:
        return Snapshot(self.payloads[part], self.ids[part], self.headers[part])

    def read(self, messages: Iterable[BulkMessage]) -> None:
        """Add the messages. If the input raises an error, those before it are added."""
        for message in messages:
            if isinstance(message, NewMessage):
                payload, message_id, headers = message
                if headers is not None and isinstance(headers, (dict, Mapping)):  # the test for Mapping is slow
                    headers = dict(headers)
            else:
                payload = message
                message_id = None
                headers = None
            self.payloads.append(payload if type(payload) is bytes else _frozen(payload))
            self.ids.append(message_id)
            self.headers.append(headers)


def _frozen(payload: Payload) -> Payload:
    """Return a payload that cannot change. An invalid one is replaced by its error, which becomes its result."""
    if isinstance(payload, (bytes, str)):
        return payload
    try:
        return payload_bytes(payload)
    except BadRequest as error:
        return cast(Payload, error)


def iter_frames(messages: Iterable[BulkMessage], ids: UuidV7Source) -> Iterator[Part]:
    """Yield the messages in frames, reading about one frame ahead. An error of the input is raised after them."""
    iterator = iter(messages)
    read_count = FIRST_READ
    while True:
        messages_read = Snapshot()
        try:
            messages_read.read(islice(iterator, read_count))
        # Post what was read before the error. If the input is a queue, these messages have left it, and would otherwise
        # be lost.
        except Exception:
            if messages_read:
                yield from parts_of(messages_read, ids)
            raise
        if not messages_read:
            return
        parts = parts_of(messages_read, ids)
        yield from parts
        # Adapt the count to the size of the messages, so that the next read fills about one frame.
        size_bytes = sum(part.size_bytes for part in parts if isinstance(part, Content))
        if size_bytes > FRAME_BYTES:
            read_count = max(1, read_count * FRAME_BYTES // size_bytes)
        else:
            read_count = min(FRAME_MESSAGES, 4 * read_count)


def parts_of(messages: Snapshot, ids: UuidV7Source) -> list[Part]:
    """Return the messages in frames, and between these an error for each invalid message."""
    try:
        return list(split(content_of(messages, ids)))
    except BadRequest as error:
        if len(messages) > 1:  # halve the list until the invalid message is alone
            half = len(messages) // 2
            return parts_of(messages[:half], ids) + parts_of(messages[half:], ids)
        error.id = str(messages.ids[0] or "")
        return [error]


def content_of(messages: Snapshot, ids: UuidV7Source) -> Content:
    """Return the messages as parallel lists. Raises BadRequest."""
    payloads = [payload if type(payload) is bytes else payload_bytes(payload) for payload in messages.payloads]
    message_ids = _all_ids(messages.ids, ids)
    headers = _all_headers(messages.headers)
    return Content(message_ids, payloads, headers, sum(map(len, payloads)) + sum(map(len, headers)))


def _all_ids(given: Sequence[str | None], source: UuidV7Source) -> list[str]:
    """Return the ids, with a new one for each None. Raises BadRequest."""
    missing = given.count(None)
    if missing == len(given):
        return source.many(missing)
    new_ids = iter(source.many(missing))
    ids = [next(new_ids) if message_id is None else message_id for message_id in given]
    if set(map(type, ids)) == {str} and are_valid_ids(ids):
        return ids
    return list(map(checked_id, ids))


def _all_headers(all_headers: Sequence[Mapping[str, str] | None]) -> list[bytes]:
    """Return the encoded headers of each message; an empty list if none has any. Raises BadRequest."""
    try:
        return encode_each_once(all_headers, headers_bytes)
    except (AttributeError, TypeError, ValueError):  # some are no mapping of text; headers_bytes() says which
        return list(map(headers_bytes, all_headers))


def split(content: Content) -> Iterator[Content]:
    """Yield the content in frames of at most FRAME_BYTES. A larger message has a frame of its own."""
    if content.size_bytes <= FRAME_BYTES:
        yield content
        return
    sizes = map(len, content.payloads)
    if content.headers:
        sizes = map(add, sizes, map(len, content.headers))
    ends = list(accumulate(sizes))  # ends[i]: size of messages 0 to i
    start = 0
    bytes_before = 0
    while start < len(ends):
        stop = max(start + 1, bisect_right(ends, bytes_before + FRAME_BYTES))
        part = slice(start, stop)
        yield Content(content.ids[part], content.payloads[part], content.headers[part], ends[stop - 1] - bytes_before)
        start = stop
        bytes_before = ends[stop - 1]


def reject_single_message(messages: object) -> None:
    """Raise BadRequest if ``messages`` is one message: a text would be posted character by character."""
    if isinstance(messages, str | bytes | bytearray | memoryview | Mapping | NewMessage):
        raise BadRequest(f"messages is {type(messages).__name__}; give an iterable of messages, such as a list")
