"""Validate messages and group them into frames. See :mod:`replicad.client.post.poster` for an overview.

For speed, ``post_many`` input is validated and encoded a list at a time. An invalid message does not affect the others:
its error takes its place in the sequence of frames.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, islice
from operator import add
from typing import NamedTuple, cast

from replicad.client.ids import UuidV7Source
from replicad.client.payloads import fields_of, id_text, json_bytes
from replicad.client.types import Id, NewMessage, Payload
from replicad.errors import BadRequest
from replicad.log.record import are_valid_ids, encode_each_once, encode_headers, header_key_fault, id_fault

FRAME_BYTES = 960 << 10  # payloads plus headers; a node's flow control admits one frame of up to 1 MiB per round trip
FRAME_MESSAGES = 4096  # the server spends about 1 us per message, during which other clients wait
FIRST_READ = 64  # number of messages to read before their typical size is known

BulkMessage = Payload | NewMessage


class Content(NamedTuple):
    """A frame's messages as parallel lists. ``headers`` is empty if no message has headers."""

    ids: list[str]
    payloads: list[bytes]
    headers: list[bytes]  # canonically encoded
    size_bytes: int  # payloads plus headers


Part = Content | BadRequest  # a frame of post_many input, or the error for an invalid message


def payload_bytes(payload: object) -> bytes:
    """Encode a payload. Raises BadRequest unless it is bytes, a string, or a JSON-serializable mapping or dataclass."""
    if isinstance(payload, bytes | bytearray | memoryview):
        return bytes(payload)
    if isinstance(payload, str):
        try:
            return payload.encode()
        except UnicodeEncodeError as exc:
            raise BadRequest(f"payload can't be encoded as UTF-8: {exc}") from exc
    if isinstance(payload, BadRequest):  # from _frozen()
        raise payload
    if (fields := fields_of(payload)) is not None:
        return json_bytes(fields, argument="payload")
    raise BadRequest(f"payload must be bytes, str, dict or a dataclass, not {type(payload).__name__}")


def checked_id(value: Id) -> str:
    """Convert a message ID to text. Raises BadRequest if the log would reject it."""
    message_id = id_text(value)
    fault = id_fault(message_id)
    if fault is not None:
        raise BadRequest(fault)
    return message_id


def headers_bytes(headers: Mapping[str, str] | None) -> bytes:
    """Encode headers canonically. Raises BadRequest if they exceed the count or length limits or use a reserved key."""
    encoded = record_headers_bytes(headers)
    for key in headers or ():
        fault = header_key_fault(key)
        if fault is not None:
            raise BadRequest(fault)
    return encoded


def record_headers_bytes(headers: Mapping[str, str] | None) -> bytes:
    """Like :func:`headers_bytes`, but allow reserved keys, which stored records can contain."""
    try:
        return encode_headers(headers) if headers else b""
    except ValueError as exc:
        raise BadRequest(f"headers: {exc}") from exc
    except (AttributeError, TypeError) as exc:
        raise BadRequest(f"headers must be a mapping of str to str, not {headers!r:.100}") from exc


@dataclass(slots=True)
class Snapshot:
    """Unvalidated messages, copied as they are read because the caller may reuse its buffers or dicts.

    Parallel lists avoid the garbage collection overhead of one object per message.
    """

    payloads: list[Payload] = field(default_factory=list)
    ids: list[Id | None] = field(default_factory=list)
    headers: list[Mapping[str, str] | None] = field(default_factory=list)

    def __len__(self) -> int:
        return len(self.payloads)

    def __getitem__(self, part: slice) -> Snapshot:
        return Snapshot(self.payloads[part], self.ids[part], self.headers[part])

    def read(self, messages: Iterable[BulkMessage]) -> None:
        """Append the messages. If the input raises an error, the messages read so far are kept."""
        for message in messages:
            if isinstance(message, NewMessage):
                payload, message_id, headers = message
                # Dict first: the Mapping check is slow.
                if headers is not None and isinstance(headers, (dict, Mapping)):
                    headers = dict(headers)
            else:
                payload = message
                message_id = None
                headers = None
            self.payloads.append(payload if type(payload) is bytes else _frozen(payload))
            self.ids.append(message_id)
            self.headers.append(headers)


def _frozen(payload: Payload) -> Payload:
    """Return an immutable copy of the payload. If it is invalid, return the error so that it can be reported later."""
    if isinstance(payload, (bytes, str)):
        return payload
    try:
        return payload_bytes(payload)
    except BadRequest as error:
        return cast(Payload, error)


def iter_frames(messages: Iterable[BulkMessage], ids: UuidV7Source) -> Iterator[Part]:
    """Group the messages into frames, reading about one frame ahead.

    If the iterable raises an exception, the messages read so far are yielded before it is re-raised.
    """
    iterator = iter(messages)
    read_count = FIRST_READ
    while True:
        messages_read = Snapshot()
        try:
            messages_read.read(islice(iterator, read_count))
        # Post what was read before the error. If the input is a queue, these messages have already been dequeued and
        # would otherwise be lost.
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
    """Return the messages as frames, with an error in place of each invalid message."""
    try:
        return list(split(content_of(messages, ids)))
    except BadRequest as error:
        if len(messages) > 1:  # bisect to isolate the invalid message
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


def _all_ids(given: Sequence[Id | None], source: UuidV7Source) -> list[str]:
    """Validate the IDs, generating one for each None. Raises BadRequest."""
    missing = given.count(None)
    if missing == len(given):
        return source.many(missing)
    new_ids = iter(source.many(missing))
    ids = [next(new_ids) if message_id is None else message_id for message_id in given]
    texts = cast("list[str]", ids)
    if set(map(type, ids)) == {str} and are_valid_ids(texts):
        return texts
    return list(map(checked_id, ids))


def _all_headers(all_headers: Sequence[Mapping[str, str] | None]) -> list[bytes]:
    """Return each message's encoded headers, or an empty list if no message has any. Raises BadRequest."""
    try:
        return encode_each_once(all_headers, headers_bytes)
    except (AttributeError, TypeError, ValueError):  # let headers_bytes() report which value is invalid
        return list(map(headers_bytes, all_headers))


def split(content: Content) -> Iterator[Content]:
    """Split the messages into frames of at most FRAME_BYTES. A message above that size gets a frame of its own."""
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
    """Raise BadRequest if ``messages`` is a single message rather than an iterable of messages.

    Without this check, a string would be posted one character at a time.
    """
    if isinstance(messages, str | bytes | bytearray | memoryview | Mapping | NewMessage):
        raise BadRequest(f"messages must be an iterable of messages, such as a list, not {type(messages).__name__}")
