"""Post input lines while tracking which of them are in the log.

1. The client reads the input only as fast as the cluster responds, which limits read-ahead.
2. A message is in flight from the time it is read until its result arrives. Results arrive in input order, so they
   always belong to the oldest in-flight messages. Offsets can be out of order if a frame was resent.
3. If another writer has taken a line's ID, the line is reposted under a new ID, after the lines already in flight.
   Two hosts can log the same line, so an ID derived from the text is first replaced with one that a rerun repeats.
4. A line is *confirmed* once it and all earlier lines are in the log. The first error stops the run, and the user can
   resume at the first unconfirmed line. Any later lines that are already in the log are then deduplicated.
5. A line whose record was erased counts as a duplicate only if it has the same author and its ID is derived from its
   text. Otherwise it could be a corrected version, which must not be dropped silently.
6. A line that the same author stored with different headers stops the run. If an earlier run may have used the same
   IDs, the first line is posted on its own, so that a rerun with the wrong settings stores nothing.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import cast

from replicad.client.aio import AsyncClient
from replicad.client.lines.ids import LineIds, TextIds
from replicad.client.lines.reading import pieces_of, read_lines
from replicad.client.substitutes import author_id, substitute_id
from replicad.client.types import NewMessage, Posted, PostResult
from replicad.errors import Applied, BadRequest, Erased, ErrorVariant, IdConflict, ServiceError, TooLarge
from replicad.query.line_defaults import LineDefaults


class _Piece(bytes):
    """A non-final fragment of a line that was split. This separate type signals that more fragments will follow."""

    __slots__ = ()


@dataclass(slots=True)
class LineCounts:
    """Progress counters for ``post --lines``. ``read``, ``split`` and ``confirmed`` are numbers of lines."""

    read: int = 0
    split: int = 0  # lines that became several messages
    confirmed: int = 0
    confirmed_bytes: int = 0  # input bytes, counting one line feed per message
    duplicates: int = 0  # messages that were already in the log
    first_offset: int | None = None  # the lowest confirmed offset; None until a message is confirmed
    last_offset: int = 0  # the highest confirmed offset

    @property
    def first_unconfirmed(self) -> int:
        """The line number at which to resume the run."""
        return self.confirmed + 1

    def add_confirmed(self, messages: Sequence[NewMessage], results: Sequence[Posted]) -> None:
        """Add one or more confirmed messages to the counts."""
        self.confirmed += len(messages)
        if self.split:
            pieces = [message for message in messages if type(message.payload) is _Piece]
            self.confirmed -= len(pieces)
        self.confirmed_bytes += sum([len(cast(bytes, message.payload)) for message in messages]) + len(messages)
        self.duplicates += len([posted for posted in results if posted.duplicate])
        offsets = [posted.offset for posted in results]  # unordered, because duplicates keep their original offsets
        lowest = min(offsets)
        if self.first_offset is None or lowest < self.first_offset:
            self.first_offset = lowest
        self.last_offset = max(self.last_offset, *offsets)


class LinePoster:
    """Posts the lines of one input.

    Args:
        ids: Assigns an ID to each line.
        headers: The headers for every message.
        defaults: The time zone, year and program, which override ``headers``.
        line_max: Lines longer than this many bytes are split into several messages. None disables splitting.
        write_concern: The write concern, or None for the cluster's default.
        on_taken_ids: Called with the conflicts before the affected lines are reposted under new IDs.
    """

    def __init__(
        self,
        ids: LineIds | TextIds,
        *,
        headers: Mapping[str, str],
        defaults: LineDefaults,
        line_max: int | None,
        write_concern: str | None,
        on_taken_ids: Callable[[Sequence[IdConflict | Erased]], None],
    ) -> None:
        self.ids = ids
        self.counts = LineCounts()
        self.was_line_rejected = False  # the error affected only one line, so later lines may be in the log
        self._headers = headers
        self._defaults = defaults
        self._has_confirmed = asyncio.Event()
        self._line_max = line_max
        self._write_concern = write_concern
        self._on_taken_ids = on_taken_ids
        self._in_flight: deque[NewMessage] = deque()
        self._waiting_since = 0.0  # time of the last confirmation, or of the first read after an idle period
        self._author = ""  # fetched at the first conflict
        self._has_new_lines = False  # at least one line was not a duplicate

    @property
    def has_lines_in_flight(self) -> bool:
        """Whether any lines passed to the client are still unconfirmed."""
        return bool(self._in_flight)

    @property
    def applied(self) -> Applied:
        """Whether the lines read so far are in the log. This is UNKNOWN as long as any line is in flight."""
        if self._in_flight:
            return Applied.UNKNOWN
        return Applied.YES if self.counts.confirmed else Applied.NO

    @property
    def waited_s(self) -> float:
        """How many seconds posting has been waiting for the next confirmation, or 0 if no lines are in flight."""
        return time.monotonic() - self._waiting_since if self._in_flight else 0.0

    async def post(self, client: AsyncClient, descriptor: int) -> AsyncIterator[list[Posted]]:
        """Post all lines from ``descriptor``, yielding the results as messages are confirmed.

        Raises:
            ServiceError: The first unconfirmed line failed.
            UnreadableInput: The input could not be read.
        """
        result_lists = client.post_many(self._messages(descriptor), write_concern=self._write_concern)
        async with aclosing(result_lists):
            async for first_results in result_lists:
                results = await self._repost_taken(client, first_results, self._in_flight)
                posted = _until_first_error(results)
                self._confirm(posted)
                yield posted
                if len(posted) < len(results):
                    error = cast(ServiceError, results[len(posted)])
                    self.was_line_rejected = isinstance(error, BadRequest | TooLarge | IdConflict | Erased)
                    raise error

    async def _repost_taken(
        self, client: AsyncClient, results: list[PostResult], messages: Iterable[NewMessage], *, is_repost: bool = False
    ) -> list[PostResult]:
        """Repost messages under new IDs if another writer has used their original IDs. Return the updated results."""
        conflicts: list[IdConflict | Erased] = []
        substitutes: dict[int, NewMessage] = {}  # by index in results
        merged = list(results)
        is_repeatable = isinstance(self.ids, TextIds) and not is_repost
        for index, (result, message) in enumerate(zip(results, messages, strict=False)):
            if isinstance(result, Posted):
                self._has_new_lines |= not result.duplicate
            elif result.variant == ErrorVariant.OTHER_HEADERS:
                break
            elif isinstance(result, Erased) and result.is_own:
                if not isinstance(self.ids, TextIds) or result.offset is None:
                    break
                merged[index] = Posted(result.id, result.offset, duplicate=True, nodes=result.nodes)
            elif isinstance(result, IdConflict | Erased) and self.ids.is_taken(
                result, after_new_lines=self._has_new_lines
            ):
                conflicts.append(result)
                substitutes[index] = message._replace(id=await self._new_id(client, result.id, is_repeatable))
            else:
                break  # this error stops the run
        if not substitutes:
            return merged
        if not is_repost:
            self._on_taken_ids(conflicts)
        new_results: list[PostResult] = []
        async for reposted in client.post_many(substitutes.values(), write_concern=self._write_concern):
            new_results.extend(reposted)
        if is_repeatable:  # predictable, so these IDs may be taken too
            new_results = await self._repost_taken(client, new_results, substitutes.values(), is_repost=True)
        for index, result in zip(substitutes, new_results, strict=True):
            merged[index] = result
        return merged

    async def _new_id(self, client: AsyncClient, taken: str, is_repeatable: bool) -> str:
        if not is_repeatable:
            return substitute_id(taken)
        self._author = self._author or (await client.principal()).name
        return author_id(taken, author=self._author)

    async def _messages(self, descriptor: int) -> AsyncIterator[NewMessage]:
        """Yield the messages for all lines, marking each as in flight."""
        # Cache attributes in locals, because the inner loop runs once per line.
        headers = self._headers
        defaults = self._defaults
        is_probing = self.ids.may_resume
        in_flight = self._in_flight
        line_max = self._line_max
        async for lines in read_lines(descriptor, split_long=line_max is not None):
            line_ids = self.ids.of_lines(self.counts.read + 1, lines)
            self.counts.read += len(lines)
            if not in_flight:
                self._waiting_since = time.monotonic()
            for line, line_id in zip(lines, line_ids, strict=True):
                if defaults.headers:
                    headers = {**self._headers, **defaults.next_headers(line)}
                if line_max is not None and len(line) > line_max:
                    for message in self._split(line, line_max, line_id, headers):
                        in_flight.append(message)
                        yield message
                else:
                    message = NewMessage(line, line_id, headers)
                    in_flight.append(message)
                    yield message
                if is_probing:
                    await self._has_confirmed.wait()
                    is_probing = False

    def _split(self, line: bytes, line_max: int, line_id: str, headers: Mapping[str, str]) -> Iterator[NewMessage]:
        """Split a long line into several messages, with the IDs ``ID``, ``ID.1``, ``ID.2`` and so on."""
        self.counts.split += 1
        pieces = list(pieces_of(line, line_max))
        for number, piece in enumerate(pieces):
            is_last = number == len(pieces) - 1
            payload = piece if is_last else _Piece(piece)
            message_id = f"{line_id}.{number}" if number else line_id
            yield NewMessage(payload, message_id, headers)

    def _confirm(self, results: Sequence[Posted]) -> None:
        """Confirm the oldest in-flight messages, one per result."""
        if not results:
            return
        self._waiting_since = time.monotonic()
        messages = [self._in_flight.popleft() for _ in results]
        self.counts.add_confirmed(messages, results)
        self._has_confirmed.set()


def _until_first_error(results: Sequence[PostResult]) -> list[Posted]:
    """Return the results that precede the first error, since no line after a failed line counts as confirmed."""
    posted = []
    for result in results:
        if not isinstance(result, Posted):
            break
        posted.append(result)
    return posted
