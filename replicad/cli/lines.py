"""Progress, result and error reporting for ``replicad-cli post --lines``.

:mod:`replicad.client.lines` does the posting. A line is *confirmed* once it and all earlier lines are in the log.

If the input is a pipe, terminal or socket, the command waits indefinitely for the cluster to accept each line, because
unlike a file, such input cannot be reread after a failure.
"""

from __future__ import annotations

import asyncio
import math
import os
import stat
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial

import click

from replicad.cli.connect import DEFAULT_TIMEOUT_S, make_client, run_until_signal
from replicad.cli.errors import RAISE_LIMIT, Failure, Interrupted, input_failure, service_failure
from replicad.cli.options import Session
from replicad.cli.output import Output, posted_json
from replicad.client import AsyncClient, Encryption
from replicad.client.lines.ids import LineIds, TextIds
from replicad.client.lines.posting import LineCounts, LinePoster
from replicad.client.lines.reading import UnreadableInput
from replicad.errors import Applied, BadRequest, Erased, ErrorVariant, IdConflict, ServiceError, TooLarge
from replicad.log.streams import stream_of
from replicad.progress import Progress
from replicad.query.line_defaults import LineDefaults
from replicad.text.human import count_text

DELAY_NOTE_S = DEFAULT_TIMEOUT_S  # notify the user when lines have been pending this long
CHECK_INTERVAL_S = 1.0  # how often to check for pending lines


def counting_ids(first_id: str | None, *, stream: str = "") -> LineIds:
    """Return sequential line IDs starting at the value of --id. Raises click.UsageError."""
    try:
        return LineIds(first_id, stream=stream)
    except ValueError as exc:
        if stream_of(first_id or "") not in ("", stream):
            raise click.UsageError(
                f"--id {first_id} has a stream prefix that does not match --stream; set --stream to the stream in the "
                "prefix"
            ) from exc
        raise click.UsageError(
            f"with --lines, --id must be a UUID, not {first_id!r}, because it is incremented to produce each line's "
            "ID; generate a UUID with `uuidgen`"
        ) from exc


def post_lines(
    session: Session,
    descriptor: int,
    *,
    ids: LineIds | TextIds,
    line_max: int | None,
    headers: Mapping[str, str],
    defaults: LineDefaults | None = None,
    write_concern: str | None,
    timeout_s: float | None,
    encryption: Encryption | None,
    file_timeout_s: float = DEFAULT_TIMEOUT_S,
    delay_note_s: float = DELAY_NOTE_S,
) -> None:
    """Post each line read from ``descriptor``.

    Lines longer than ``line_max`` bytes are split, unless ``line_max`` is None.

    If ``timeout_s`` is None, the timeout depends on the input. For a regular file, it is ``file_timeout_s``. For other
    input there is no timeout, but the user is notified of any delay longer than ``delay_note_s``.

    On error, raises a Failure that reports which lines were confirmed and how to resume.
    """
    status = os.fstat(descriptor)
    is_file = stat.S_ISREG(status.st_mode)
    if timeout_s is None:
        timeout_s = file_timeout_s if is_file else math.inf
    output = Output(session)
    on_taken_ids = partial(_report_taken_ids, output)
    poster = LinePoster(
        ids,
        headers=headers,
        defaults=defaults or LineDefaults(),
        line_max=line_max,
        write_concern=write_concern,
        on_taken_ids=on_taken_ids,
    )
    delay_reporter = _DelayReporter(poster, output, after_s=delay_note_s)
    # A pipe may never end, so its progress would fill a service's log. It would also disturb a user who types lines.
    is_watched = sys.stderr is not None and sys.stderr.isatty() and not os.isatty(descriptor)
    started = time.monotonic()

    async def post_and_report() -> None:
        async with make_client(session, timeout_s=timeout_s, encryption=encryption) as client:
            with ExitStack() as stack:
                progress = stack.enter_context(closing(output.progress_line()))
                if timeout_s == math.inf:
                    watcher = asyncio.create_task(delay_reporter.watch(client))
                    stack.callback(watcher.cancel)
                async for results in poster.post(client, descriptor):
                    delay_reporter.on_response()
                    if session.json:
                        output.write(posted_json(results), flush=True)
                    if is_file:
                        progress.show(Progress("posting", poster.counts.confirmed_bytes, status.st_size, unit=""))
                    elif is_watched:
                        progress.show(Progress("posting", poster.counts.confirmed, unit="lines"))

    try:
        run_until_signal(post_and_report())
    except (ServiceError, UnreadableInput, Failure, Interrupted) as error:
        failure = _with_progress(_failure_of(error, poster), poster, is_file=is_file)
        if isinstance(error, IdConflict) and error.variant == ErrorVariant.OTHER_HEADERS:
            failure.remedy = (
                "records cannot be changed, so use the same --timezone, --year, --program and --header options as"
                " before, or leave out the lines that were already posted"
            )
        elif defaults and defaults.years_passed and not is_file:
            failure.message += "; the input crossed New Year, so set --year to that of the line at which you resume"
        raise failure from error
    finally:
        if poster.counts.split:
            output.note(f"split {count_text(poster.counts.split, 'line')} longer than --line-max")
    if not session.json:
        output.show_completed(_summary(poster.counts, time.monotonic() - started), {})


class _DelayReporter:
    """Prints a notice when posting has stalled for ``after_s`` seconds, and another when it resumes."""

    def __init__(self, poster: LinePoster, output: Output, *, after_s: float) -> None:
        self._poster = poster
        self._output = output
        self._after_s = after_s
        self._is_reported = False

    async def watch(self, client: AsyncClient) -> None:
        """Poll for delayed lines until canceled."""
        while True:
            await asyncio.sleep(min(CHECK_INTERVAL_S, self._after_s))
            if self._is_reported or self._poster.waited_s < self._after_s:
                continue
            error = await client.delay_reason()
            reason = error.message if error else "no response yet"
            self._is_reported = True
            line = self._poster.counts.first_unconfirmed
            self._output.note(f"waiting for the cluster at line {line}: {reason}; to limit the wait, use --timeout")

    def on_response(self) -> None:
        if self._is_reported:
            self._output.note("the cluster is accepting lines again")
            self._is_reported = False


def _report_taken_ids(output: Output, conflicts: Sequence[IdConflict | Erased]) -> None:
    """Tell the user that some lines are being posted under new IDs because their original IDs are already in use."""
    first = conflicts[0]
    output.note(
        f"ID already used by another writer for {count_text(len(conflicts), 'line')}, starting with {first.id} at "
        f"offset {first.offset}; posting under new IDs"
    )


def _summary(counts: LineCounts, seconds: float) -> str:
    """Return the summary of a completed run."""
    if not counts.confirmed:
        return "posted 0 lines"
    rate = counts.confirmed / max(seconds, 0.001)
    duplicates = f"  {counts.duplicates} duplicates" if counts.duplicates else ""
    lines = count_text(counts.confirmed, "line")
    return f"posted {lines}  offsets {counts.first_offset} to {counts.last_offset}{duplicates}  {rate:.0f} lines/s"


def _failure_of(error: ServiceError | UnreadableInput | Failure | Interrupted, poster: LinePoster) -> Failure:
    """Convert the exception that aborted ``post --lines`` to a Failure."""
    match error:
        case ServiceError():
            return service_failure(error).of_post(error)
        case UnreadableInput():
            return input_failure(error.error)
        case Interrupted():
            return Failure("interrupted", exit_code=error.exit_code, name="INTERRUPTED", applied=poster.applied)
        case Failure():
            return error


def _with_progress(failure: Failure, poster: LinePoster, *, is_file: bool) -> Failure:
    """Return a copy of ``failure`` that also reports the confirmed lines and how to resume."""
    counts = poster.counts
    line = counts.first_unconfirmed
    may_have_posted = counts.confirmed > 0 or poster.was_line_rejected or failure.applied is not Applied.NO

    message = f"line {line}: {failure.message}; {_confirmed_text(counts)}"
    if not is_file and counts.read > counts.confirmed:  # these lines cannot be reread from the pipe
        message += f"; read but not confirmed: {_lines_text(line, counts.read)}"
    if may_have_posted and poster.has_lines_in_flight:
        message += "; later lines may also be in the log"

    facts = {**failure.facts, "line": line, "lines_confirmed": counts.confirmed, "lines_read": counts.read}
    if isinstance(poster.ids, LineIds):  # scripts need these to resume
        facts["id"] = poster.ids.of(line)
        facts["first_id"] = poster.ids.first

    is_all_posted = failure.applied is Applied.YES and not poster.has_lines_in_flight
    resume = _how_to_resume(poster.ids, line, is_file=is_file)
    remedy = _remedy(failure, resume, is_half_done=may_have_posted and not is_all_posted)
    if failure.name == Erased.name:
        remedy = f"to skip the erased line, {_how_to_resume(poster.ids, line + 1, is_file=False)}"
    return replace(failure, message=message, remedy=remedy, facts=facts)


def _remedy(failure: Failure, resume: str, *, is_half_done: bool) -> str:
    """Return the remedy for a failed ``post --lines``.

    If some of the input has been posted, the remedy explains how to resume, because starting over could create
    duplicates.
    """
    correction = failure.remedy
    if failure.applied is Applied.NO:
        if failure.name == IdConflict.name:
            return "this --id was used with different input: omit --id, or post the original input"
        if failure.name == TooLarge.name:
            return f"split long lines with --line-max SIZE, or {RAISE_LIMIT}; then {resume}"
        if failure.name == BadRequest.name:
            correction = "correct the input"
    if not is_half_done:
        return correction
    return f"{correction}; then {resume}" if correction else resume


def _how_to_resume(ids: LineIds | TextIds, line: int, *, is_file: bool) -> str:
    """Return instructions for resuming at ``line``, the first unconfirmed line, without changing any line's ID."""
    if isinstance(ids, TextIds):
        start = "" if is_file else f" from line {line} or earlier"
        return f"post the same input again{start}, with --unique"
    if is_file:
        return f"run the command again with the same input and --id {ids.first}"
    return f"post the input again from line {line}, with --id {ids.of(line)}"


def _confirmed_text(counts: LineCounts) -> str:
    if not counts.confirmed:
        return "no line is confirmed"
    verb = "is" if counts.confirmed == 1 else "are"
    offsets = f"at offsets {counts.first_offset} to {counts.last_offset}"
    return f"{_lines_text(1, counts.confirmed)} {verb} confirmed, {offsets}"


def _lines_text(first: int, last: int) -> str:
    return f"line {first}" if first == last else f"lines {first} to {last}"
