"""Post the lines of a stream, and know at any time which of them are in the log.

1. The client pulls messages from the input only as fast as the cluster answers, so little is read ahead.
2. A message is *in flight* from then until its result arrives. Results arrive in the order of the messages, so they
   always belong to the oldest messages in flight. Offsets can be in another order, if a frame was sent again.
3. If another writer has taken the id of a line, the line is posted under a new id, after the lines in flight.
4. A line is *confirmed* when it and all earlier lines are in the log. The first error ends the run. The user can resume
   it at the first unconfirmed line; later lines may be in the log already, and are then duplicates.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import cast

from replicad.client.aio import AsyncClient
from replicad.client.lines.ids import LineIds, TextIds
from replicad.client.lines.reading import pieces_of, read_lines
from replicad.client.substitutes import substitute_id
from replicad.client.types import NewMessage, Posted, PostResult
from replicad.errors import Applied, BadRequest, IdConflict, ServiceError, TooLarge


class _Piece(bytes):
    """A part of a split line, which the next message continues. The type marks that it does not complete a line."""

    __slots__ = ()


@dataclass(slots=True)
class LineCounts:
    """How far a run has come. ``read``, ``split`` and ``confirmed`` are numbers of lines."""

    read: int = 0
    split: int = 0  # lines that became several messages
    confirmed: int = 0
    confirmed_bytes: int = 0  # of the input, with a line feed for each message
    duplicates: int = 0  # messages that were in the log already
    first_offset: int | None = None  # the lowest of all confirmed messages; None before the first one
    last_offset: int = 0  # the highest

    @property
    def first_unconfirmed(self) -> int:
        """The number of the line at which the run must be resumed."""
        return self.confirmed + 1

    def add_confirmed(self, messages: Sequence[NewMessage], results: Sequence[Posted]) -> None:
        """Count one or more messages that are in the log."""
        self.confirmed += len(messages)
        if self.split:
            pieces = [message for message in messages if type(message.payload) is _Piece]
            self.confirmed -= len(pieces)
        self.confirmed_bytes += sum([len(message.payload) for message in messages]) + len(messages)
        self.duplicates += len([posted for posted in results if posted.duplicate])
        offsets = [posted.offset for posted in results]  # in any order, because a duplicate has its old offset
        lowest = min(offsets)
        if self.first_offset is None or lowest < self.first_offset:
            self.first_offset = lowest
        self.last_offset = max(self.last_offset, *offsets)


class LinePoster:
    """One run that posts lines.

    Args:
        ids: Gives each line its id.
        headers: For every message.
        line_max: Lines with more bytes are split into several messages; None splits no line.
        write_concern: None for the default of the cluster.
        on_taken_ids: Called with the conflicts of lines, before these are posted under new ids.
    """

    def __init__(
        self,
        ids: LineIds | TextIds,
        *,
        headers: Mapping[str, str],
        line_max: int | None,
        write_concern: str | None,
        on_taken_ids: Callable[[Sequence[IdConflict]], None],
    ) -> None:
        self.ids = ids
        self.counts = LineCounts()
        self.was_line_refused = False  # the error was about one line only, so later lines may be in the log
        self._headers = headers
        self._line_max = line_max
        self._write_concern = write_concern
        self._on_taken_ids = on_taken_ids
        self._in_flight: deque[NewMessage] = deque()
        self._waiting_since = 0.0  # the last confirmation, or the read that ended a time with nothing in flight
        self._has_new_lines = False  # some line was not a duplicate

    @property
    def has_lines_in_flight(self) -> bool:
        """Whether the client has got lines that are not confirmed."""
        return bool(self._in_flight)

    @property
    def applied(self) -> Applied:
        """Whether the lines that were read are in the log."""
        if self._in_flight:
            return Applied.UNKNOWN
        return Applied.YES if self.counts.confirmed else Applied.NO

    @property
    def waited_s(self) -> float:
        """How long lines have been waiting without any confirmation."""
        return time.monotonic() - self._waiting_since if self._in_flight else 0.0

    async def post(self, client: AsyncClient, descriptor: int) -> AsyncIterator[list[Posted]]:
        """Post all lines from ``descriptor``, and yield the results of the confirmed messages as they arrive.

        Raises:
            ServiceError: The error of the first unconfirmed line.
            UnreadableInput: Reading has failed.
        """
        answers = client.post_many(self._messages(descriptor), write_concern=self._write_concern)
        async with aclosing(answers):
            async for first_results in answers:
                results = await self._repost_taken(client, first_results)
                posted = _until_first_error(results)
                self._confirm(posted)
                yield posted
                if len(posted) < len(results):
                    error = cast(ServiceError, results[len(posted)])
                    self.was_line_refused = isinstance(error, BadRequest | TooLarge | IdConflict)
                    raise error

    async def _repost_taken(self, client: AsyncClient, results: list[PostResult]) -> list[PostResult]:
        """Post the messages whose ids are taken under new ids. Return ``results``, with their new results."""
        conflicts: list[IdConflict] = []
        substitutes: dict[int, NewMessage] = {}  # by index in results
        for index, (result, message) in enumerate(zip(results, self._in_flight, strict=False)):
            if isinstance(result, Posted):
                if not result.duplicate:
                    self._has_new_lines = True
            elif isinstance(result, IdConflict) and self.ids.is_taken(result, after_new_lines=self._has_new_lines):
                conflicts.append(result)
                substitutes[index] = message._replace(id=substitute_id(result.id))
            else:
                break  # this error ends the run
        if not substitutes:
            return results
        self._on_taken_ids(conflicts)
        new_results: list[PostResult] = []
        async for answer in client.post_many(substitutes.values(), write_concern=self._write_concern):
            new_results.extend(answer)
        merged = list(results)
        for index, result in zip(substitutes, new_results, strict=True):
            merged[index] = result
        return merged

    async def _messages(self, descriptor: int) -> AsyncIterator[NewMessage]:
        """Yield the messages of all lines, and note each one as in flight."""
        # Local names, because the inner loop runs for every line.
        headers = self._headers
        in_flight = self._in_flight
        line_max = self._line_max
        async for lines in read_lines(descriptor, split_long=line_max is not None):
            line_ids = self.ids.of_lines(self.counts.read + 1, lines)
            self.counts.read += len(lines)
            if not in_flight:
                self._waiting_since = time.monotonic()
            for line, line_id in zip(lines, line_ids, strict=True):
                if line_max is not None and len(line) > line_max:
                    for message in self._split(line, line_max, line_id):
                        in_flight.append(message)
                        yield message
                else:
                    message = NewMessage(line, line_id, headers)
                    in_flight.append(message)
                    yield message

    def _split(self, line: bytes, line_max: int, line_id: str) -> Iterator[NewMessage]:
        """Yield the messages of a long line. Their ids are the line's id, then the same with .1, .2 and so on."""
        self.counts.split += 1
        pieces = list(pieces_of(line, line_max))
        for number, piece in enumerate(pieces):
            is_last = number == len(pieces) - 1
            payload = piece if is_last else _Piece(piece)
            message_id = f"{line_id}.{number}" if number else line_id
            yield NewMessage(payload, message_id, self._headers)

    def _confirm(self, results: Sequence[Posted]) -> None:
        """Count the oldest messages in flight, which have these results, as confirmed."""
        if not results:
            return
        self._waiting_since = time.monotonic()
        messages = [self._in_flight.popleft() for _ in results]
        self.counts.add_confirmed(messages, results)


def _until_first_error(results: Sequence[PostResult]) -> list[Posted]:
    """Return the results before the first error. Only these count as confirmed."""
    posted = []
    for result in results:
        if not isinstance(result, Posted):
            break
        posted.append(result)
    return posted
