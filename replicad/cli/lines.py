"""``replicad-cli post --lines``: post each line of a stream as a message.

The ids of the lines count up from the id of the first line: a UUID whose last 12 digits are a counter. To resume an
interrupted run, the same lines are posted again with the same first id, and the log recognizes duplicates. With
``--unique``, ids are hashes of the lines, for input that may start anywhere after a restart.

After a failure, a file can be posted again, but a pipe, a terminal or a socket cannot be read twice. Their lines
therefore wait without limit until the cluster accepts them. Meanwhile only a few frames of lines are read.

Another writer can predict the ids, and take one. That line is then posted under a new id, after the lines in flight.
"""

from __future__ import annotations

import asyncio
import math
import os
import stat
import sys
import time
import uuid
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, aclosing
from dataclasses import dataclass, field, replace
from hashlib import sha256
from itertools import takewhile
from typing import cast

import click

from replicad.admin.text import count_text
from replicad.cli.connect import DEFAULT_TIMEOUT_S, make_client, run_posts
from replicad.cli.errors import RAISE_LIMIT, Failure, Interrupted, service_failure
from replicad.cli.input_lines import pieces_of, read_lines
from replicad.cli.options import Session
from replicad.cli.output import Output, posted_json
from replicad.client import AsyncClient, Encryption, NewMessage, Posted
from replicad.client.ids import PROCESS_IDS
from replicad.client.post.messages import headers_bytes
from replicad.client.substitutes import substitute_id
from replicad.client.types import PostResult
from replicad.errors import Applied, BadRequest, IdConflict, ServiceError, TooLarge

_COUNTER_MASK = (1 << 48) - 1
ID_DIGITS = 32  # hexadecimal, of SHA-256; 128 bits make collisions impossible in practice
DELAY_NOTE_S = DEFAULT_TIMEOUT_S  # after this delay, a note reports that lines wait
CHECK_INTERVAL_S = 1.0  # between two checks for waiting lines


def post_lines(
    session: Session,
    descriptor: int,
    *,
    ids: LineIds | TextIds,
    line_max: int | None,
    headers: Mapping[str, str],
    write_concern: str | None,
    timeout_s: float | None,
    encryption: Encryption | None,
) -> None:
    """Post each line from ``descriptor``. Raises Failure, which reports the confirmed lines and how to resume.

    Lines longer than ``line_max`` bytes are split; None splits no line. If ``timeout_s`` is None, it is the default for
    a file, and unlimited for other input.
    """
    is_file = stat.S_ISREG(os.fstat(descriptor).st_mode)
    if timeout_s is None:
        timeout_s = DEFAULT_TIMEOUT_S if is_file else math.inf
    output = Output(session)
    posting = _Lines(ids, headers, line_max, write_concern, is_file, note=output.note)
    began = time.monotonic()

    async def work() -> None:
        async with make_client(session, timeout_s=timeout_s, encryption=encryption) as client:
            with ExitStack() as stack:
                progress: Callable[[int, int], None] | None = None
                if not session.json and sys.stderr.isatty() and not os.isatty(descriptor):
                    from replicad.cli.progress import line_progress  # noqa: PLC0415 - importing rich takes 50 ms

                    progress = stack.enter_context(line_progress(descriptor))
                if timeout_s == math.inf:
                    stack.callback(asyncio.create_task(_report_delays(posting, client, output)).cancel)
                async for results in posting.post(client, descriptor):
                    if posting.delay_reported:
                        output.note("the cluster accepts lines again")
                        posting.delay_reported = False
                    if session.json:
                        output.write(posted_json(results), flush=True)
                    if progress is not None:
                        progress(posting.confirmed, posting.confirmed_bytes)

    try:
        run_posts(work())
    except ServiceError as error:
        raise posting.failure(service_failure(error).of_post(error)) from error
    except Failure as failure:
        raise posting.failure(failure) from failure
    except Interrupted as interrupted:
        code, applied = interrupted.exit_code, posting.applied
        raise posting.failure(Failure("interrupted", exit_code=code, name="INTERRUPTED", applied=applied)) from None
    finally:
        if posting.split:
            output.note(f"split {count_text(posting.split, 'line')} longer than --line-max")
    if not session.json:
        output.show_completed(posting.summary(time.monotonic() - began), {})


class LineIds:
    """Ids of lines: UUIDs that count up from the first line's."""

    def __init__(self, first_id: str | None) -> None:
        try:
            self.first = PROCESS_IDS.one() if first_id is None else str(uuid.UUID(first_id))
        except ValueError as exc:
            raise click.UsageError(
                f"With --lines, --id must be a UUID, from which the ids of the lines count up; {first_id!r} is not "
                "one. To create one, run `uuidgen`."
            ) from exc
        self._prefix, self._low = self.first[:24], int(self.first[24:], 16)
        self._is_given = first_id is not None

    def is_taken(self, conflict: IdConflict, *, after_new_lines: bool) -> bool:
        """Return whether a conflict shows that another writer took the id, and not that an earlier run had other input.

        ``after_new_lines``: an earlier line was not in the log yet, so no earlier run came this far.
        """
        del conflict
        return after_new_lines or not self._is_given

    def of(self, line: int) -> str:
        """Return the id of line number ``line``."""
        return f"{self._prefix}{self._low + line - 1 & _COUNTER_MASK:012x}"

    def of_lines(self, line: int, payloads: Sequence[bytes]) -> list[str]:
        """Return the ids of these lines, of which the first has number ``line``."""
        return [self.of(each) for each in range(line, line + len(payloads))]

    def facts(self, line: int) -> dict[str, object]:
        """Return the JSON fields that a program needs to resume at ``line``."""
        return {"id": self.of(line), "first_id": self.first}

    def resume(self, line: int, *, is_file: bool) -> str:
        """Return how to resume if ``line`` is the first unconfirmed line."""
        if is_file:
            return f"run the command again with the same input and --id {self.first}"
        return f"post the input again from line {line} on, with --id {self.of(line)}"


class TextIds:
    """Ids of lines: hashes of the text and the headers, so that a line has the same id in every run.

    They start with "0-" to sort before every UUIDv7. The log must look up on disk every id that is not greater than all
    existing ids; ids that sort late would slow down the posts of all clients.
    """

    def __init__(self, headers: Mapping[str, str]) -> None:
        encoded = headers_bytes(headers)
        self._headers = sha256(len(encoded).to_bytes(8) + encoded)

    def is_taken(self, conflict: IdConflict, *, after_new_lines: bool) -> bool:
        """Return whether a conflict shows that another writer took the id; not known for all encrypted lines."""
        del after_new_lines
        return conflict.applied is Applied.NO

    def of_lines(self, line: int, payloads: Sequence[bytes]) -> list[str]:
        """Return the ids of these lines, of which the first has number ``line``."""
        del line
        ids = []
        for payload in payloads:
            digest = self._headers.copy()
            digest.update(payload)
            ids.append(f"0-{digest.hexdigest()[:ID_DIGITS]}")
        return ids

    def facts(self, line: int) -> dict[str, object]:
        """Return no JSON fields: the lines have their own ids."""
        del line
        return {}

    def resume(self, line: int, *, is_file: bool) -> str:
        """Return how to resume if ``line`` is the first unconfirmed line."""
        start = "" if is_file else f" from line {line} or any earlier line on"
        return f"post the same input again{start}, with --unique"


class _Piece(bytes):
    """A part of a split line, which the next message continues."""

    __slots__ = ()


@dataclass(slots=True)
class _Lines:
    """Posts lines in order and counts the confirmed ones.

    ``_in_flight`` has the unconfirmed messages that the client has got, from line ``confirmed`` + 1 on.
    """

    ids: LineIds | TextIds
    headers: Mapping[str, str]
    line_max: int | None
    write_concern: str | None
    is_file: bool
    note: Callable[[str], None]
    split: int = 0  # number of lines that became several messages
    confirmed: int = 0
    confirmed_bytes: int = 0
    delay_reported: bool = False  # since the last confirmation
    _in_flight: deque[NewMessage] = field(default_factory=deque)
    _progress_at: float = 0.0  # when a line was last confirmed; if none was in flight, when the next was read
    _read: int = 0
    _duplicates: int = 0
    _has_new_lines: bool = False  # a line was not a duplicate
    _first_offset: int = -1
    _last_offset: int = -1
    _line_refused: bool = False  # line ``confirmed`` + 1 caused the error; later lines may be in the log

    @property
    def applied(self) -> Applied:
        """Whether the lines that were read are in the log."""
        if self._in_flight:
            return Applied.UNKNOWN
        return Applied.YES if self.confirmed else Applied.NO

    @property
    def waited_s(self) -> float:
        """How long lines have been waiting without any confirmation."""
        return time.monotonic() - self._progress_at if self._in_flight else 0.0

    async def post(self, client: AsyncClient, descriptor: int) -> AsyncIterator[list[Posted]]:
        """Post all lines and yield the results. Raises ServiceError, or Failure for a line that is too long."""
        async with aclosing(client.post_many(self._messages(descriptor), write_concern=self.write_concern)) as lists:
            async for answered in lists:
                results = await self._with_substitutes(client, answered)
                posted = cast(list[Posted], list(takewhile(lambda each: isinstance(each, Posted), results)))
                self._confirm(posted)
                yield posted
                if len(posted) < len(results):
                    error = cast(ServiceError, results[len(posted)])
                    self._line_refused = isinstance(error, BadRequest | TooLarge | IdConflict)
                    raise error

    async def _with_substitutes(self, client: AsyncClient, results: list[PostResult]) -> list[PostResult]:
        """Return the results of the oldest messages in flight, after posting those with taken ids under new ones."""
        taken: dict[int, NewMessage] = {}
        for index, (result, message) in enumerate(zip(results, self._in_flight, strict=False)):
            if isinstance(result, Posted):
                self._has_new_lines = self._has_new_lines or not result.duplicate
            elif isinstance(result, IdConflict) and self.ids.is_taken(result, after_new_lines=self._has_new_lines):
                taken[index] = message._replace(id=substitute_id(result.id))
            else:
                break
        if not taken:
            return results
        first = cast(IdConflict, results[min(taken)])
        self.note(
            f"another writer took the id of {count_text(len(taken), 'line')}, first {first.id} at offset "
            f"{first.offset}; posting under new ids"
        )
        lists = client.post_many(taken.values(), write_concern=self.write_concern)
        again = dict(zip(taken, [each async for some in lists for each in some], strict=True))
        return [again.get(index, result) for index, result in enumerate(results)]

    async def _messages(self, descriptor: int) -> AsyncIterator[NewMessage]:
        line = 1
        headers, in_flight, line_max = self.headers, self._in_flight, self.line_max
        async for payloads in read_lines(descriptor, splits=line_max is not None):
            self._read += len(payloads)
            if not in_flight:
                self._progress_at = time.monotonic()
            for payload, message_id in zip(payloads, self.ids.of_lines(line, payloads), strict=True):
                if line_max is not None and len(payload) > line_max:
                    for message in self._split(payload, line_max, message_id):
                        in_flight.append(message)
                        yield message
                    continue
                message = NewMessage(payload, message_id, headers)
                in_flight.append(message)
                yield message
            line += len(payloads)

    def _split(self, line: bytes, line_max: int, line_id: str) -> Iterator[NewMessage]:
        """Yield the messages of a long line. Their ids are the line's id, then the same with .1, .2 and so on."""
        self.split += 1
        *begun, last = pieces_of(line, line_max)
        for number, payload in enumerate([*map(_Piece, begun), last]):
            yield NewMessage(payload, f"{line_id}.{number}" if number else line_id, self.headers)

    def _confirm(self, results: Sequence[Posted]) -> None:
        if not results:
            return
        self._progress_at = time.monotonic()
        confirmed = [self._in_flight.popleft() for _ in results]
        self.confirmed += len(confirmed)
        if self.split:
            self.confirmed -= sum([type(message.payload) is _Piece for message in confirmed])
        self.confirmed_bytes += sum([len(message.payload) for message in confirmed]) + len(confirmed)
        self._duplicates += sum([posted.duplicate for posted in results])
        offsets = [posted.offset for posted in results]
        self._first_offset = min(offsets) if self._first_offset < 0 else min(self._first_offset, *offsets)
        self._last_offset = max(self._last_offset, *offsets)

    def summary(self, seconds: float) -> str:
        """Return the summary of a completed run."""
        if not self.confirmed:
            return "posted 0 lines"
        rate = self.confirmed / max(seconds, 0.001)
        duplicates = f"  {self._duplicates} duplicates" if self._duplicates else ""
        lines = count_text(self.confirmed, "line")
        return f"posted {lines}  offsets {self._first_offset} to {self._last_offset}{duplicates}  {rate:.0f} lines/s"

    def failure(self, failure: Failure) -> Failure:
        """Add to a failure which lines are confirmed and how to resume."""
        line = self.confirmed + 1
        message = f"line {line}: {failure.message}; {self._confirmed_text()}"
        is_partial = bool(self.confirmed or self._line_refused or failure.applied is not Applied.NO)
        if not self.is_file and self._read > self.confirmed:
            message += f"; read but not confirmed: {_lines_text(line, self._read)}"
        if is_partial and self._in_flight:
            message += "; later lines may also be in the log"
        return replace(
            failure,
            message=message,
            remedy=self._remedy(failure, line, is_partial=is_partial),
            facts=failure.facts
            | {
                "line": line,
                "lines_confirmed": self.confirmed,
                "lines_read": self._read,
                **self.ids.facts(line),
            },
        )

    def _remedy(self, failure: Failure, line: int, *, is_partial: bool) -> str:
        """``line`` is the first unconfirmed line. ``is_partial``: some lines may be in the log."""
        first, resume = failure.remedy, self.ids.resume(line, is_file=self.is_file)
        if failure.applied is Applied.NO:
            if failure.name == IdConflict.name:
                return "this --id was used with different input: omit --id, or post the original input"
            if failure.name == TooLarge.name:
                first = f"split long lines with --line-max SIZE, or {RAISE_LIMIT}"
                return f"{first}; then {resume}"
            if failure.name == BadRequest.name:
                first = "correct the input"
        if not is_partial or (failure.applied is Applied.YES and not self._in_flight):
            return first
        return f"{first}; then {resume}" if first else resume

    def _confirmed_text(self) -> str:
        if not self.confirmed:
            return "no line is confirmed"
        are = "is" if self.confirmed == 1 else "are"
        where = f"at offsets {self._first_offset} to {self._last_offset}"
        return f"{_lines_text(1, self.confirmed)} {are} confirmed, {where}"


def _lines_text(first: int, last: int) -> str:
    return f"line {first}" if first == last else f"lines {first} to {last}"


async def _report_delays(posting: _Lines, client: AsyncClient, output: Output) -> None:
    """Print a note whenever lines have waited for ``DELAY_NOTE_S``."""
    while True:
        await asyncio.sleep(CHECK_INTERVAL_S)
        if not posting.delay_reported and posting.waited_s >= DELAY_NOTE_S:
            error = await client.delay_reason()
            reason = error.message if error else "no answer yet"
            posting.delay_reported = True
            line = posting.confirmed + 1
            output.note(f"waiting for the cluster, from line {line} on: {reason}; to limit the wait, use --timeout")
