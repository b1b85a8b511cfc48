"""``replicad-archive run``: schedule archiving rounds (see archiver.py) and retry after failures."""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from random import Random

from replicad.archive.archiver import Archiver, RecordedFile, is_approval_due
from replicad.archive.liveness import REPORT_S, Liveness
from replicad.archive.target import Target
from replicad.archive.writing import FILE_RECORDS
from replicad.client import Client, Consumer, archiving
from replicad.client.retry import may_retry
from replicad.client.streams import require_all_streams
from replicad.errors import OffsetExpired, PeerError, ServiceError, TargetError
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.net.backoff import backoff_s
from replicad.process.systemd import STATUS_S, Notifier
from replicad.progress import Console, Estimator, Progress, progress_text
from replicad.text.human import escape_text
from replicad.text.units import period_text

POLL_S = 10.0  # consumer polling interval
ROUND_S = 3600.0  # maximum time between rounds, so that lost files are detected even on an idle log
RETRY_S = 1.0  # initial retry delay; doubles after each failure
RETRY_MAX_S = 60.0
ONCE_ATTEMPTS = 3


class ArchiveService:
    """Runs the archiver until stopped.

    Args:
        client: The connection to the cluster.
        target: The archive's directory or bucket.
        output: The console for completed files, warnings and progress.
        consumer: The name of the archiver's consumer.
        once: Whether to return after archiving the records that exist at startup.
        every_s: How long a record may be pending before a file is written.
        erasure_keys: The public keys whose erasure orders are obeyed.
        retry_s: The initial retry delay.
    """

    def __init__(
        self,
        client: Client,
        target: Target,
        output: Console,
        *,
        consumer: str,
        once: bool,
        every_s: float,
        erasure_keys: Sequence[str] = (),
        retry_s: float = RETRY_S,
    ) -> None:
        self._client = client
        self._name = consumer
        self._once = once
        self._retry_s = retry_s
        self._schedule = _Schedule(every_s=0 if once else every_s)
        self._notifier = Notifier()
        self._liveness = Liveness(self._report, every_s=min(REPORT_S, every_s))
        self._printer = _Printer(target, output, self._notifier, self._liveness)
        self._archiver = Archiver(
            client,
            target,
            consumer,
            self._printer,
            configured=lambda cluster: OrderBook(ErasureKeys(cluster, erasure_keys)),
        )
        self._target = target
        self._may_erase = bool(erasure_keys)
        self._is_prepared = False

    def run(self) -> None:
        """Run the archiver, retrying after any failure that does not require operator action.

        If ``once`` is set, give up after three attempts.
        """
        failures = 0
        while True:
            try:
                self._reported_step()
                if self._once:
                    return
                failures = 0
                time.sleep(min(POLL_S, self._schedule.every_s / 4))
            except (TargetError, PeerError, ServiceError) as error:
                is_final = isinstance(error, ServiceError) and not may_retry(error, math.inf)
                if is_final or (self._once and failures + 1 == ONCE_ATTEMPTS):
                    raise
                delay_s = backoff_s(failures, low_s=self._retry_s, high_s=RETRY_MAX_S, rng=Random())  # noqa: S311 - jitter
                text = f"{error}; no records will be skipped; retrying in {delay_s:.1f} s"
                self._printer.warn(text)
                self._notifier.status(text)
                time.sleep(delay_s)
                failures += 1

    def _reported_step(self) -> None:
        """Run one step, and tell the master how it ended."""
        is_report_due = self._liveness.start_step()
        try:
            with closing(self._printer):
                self._step(checks_target=is_report_due)
        except Exception as error:
            self._liveness.failed(error)
            raise
        if is_report_due:
            self._liveness.succeeded()

    def _report(self, error: str) -> None:
        if self._once:  # the master would expect further reports
            return
        # Archiving must not depend on this. The master notices if reports stay away.
        with suppress(ServiceError, PeerError):
            archiving.report_archiver(self._client, self._name, error=error)

    def _step(self, *, checks_target: bool) -> None:
        """Poll the consumer's state and run an archiving round if one is due, or if the check finds a file missing."""
        # Check every time, because tokens can change. A stream-limited token would miss the earlier manifest entries.
        require_all_streams(self._client.principal(), work="the archive")
        consumer = self._client.consumer(self._name)
        try:
            if not self._is_prepared:
                self._prepare(consumer)
            has_new_orders = self._archiver.update_orders()
            is_due = has_new_orders or self._schedule.is_round_due(consumer)
            if is_due or (checks_target and not self._archiver.has_newest_file()):
                self._printer.start_round(range(consumer.position, consumer.commit_size))
                consumer = self._archiver.run_round(self._schedule.is_file_due)
                self._schedule.round_ended(consumer)
            if checks_target and not self._once:
                self._archiver.check_writable()
        except OffsetExpired:
            if self._client.consumer(self._name).begin == consumer.begin:
                raise
            # Retention deleted records during the round, so retry from the new start offset.
            self._step(checks_target=checks_target)
        else:
            self._notifier.status(f"position {consumer.position}, lag {consumer.lag}")

    def _prepare(self, consumer: Consumer) -> None:
        """Check the token and target, signal readiness to systemd, and warn if the archiving interval is too long."""
        self._archiver.prepare()
        if self._may_erase:
            try:
                self._target.check_replaceable()
            except TargetError as error:  # no reason to stop archiving
                self._printer.warn(f"erasures will not reach the archive, because files cannot be replaced: {error}")
        self._is_prepared = True
        self._notifier.ready()
        every_s = self._schedule.every_s
        warn_s = consumer.warn_after_ms / 1000
        if every_s >= warn_s:
            self._printer.warn(
                f"the cluster will report this consumer as late after {period_text(warn_s)}, before the next file "
                "is due; to raise the threshold, run "
                f"`replicad-cli consumers reset {consumer.name} --warn-after {period_text(3 * every_s)}`"
            )


class _Schedule:
    """Decides when to run an archiving round and when to write a new file.

    Times are measured with the local monotonic clock, because the master's clock may jump.
    """

    def __init__(self, *, every_s: float) -> None:
        self.every_s = every_s
        self._version = ""  # the consumer version after the last round
        self._round_at = 0.0  # when the last round ended
        # The position and time at which pending records were first observed.
        self._waiting_position: int | None = None
        self._waiting_since = 0.0

    def is_round_due(self, consumer: Consumer) -> bool:
        was_changed = consumer.version != self._version  # by an admin or another archiver
        is_old = time.monotonic() - self._round_at >= ROUND_S
        return was_changed or is_old or self.is_file_due(consumer) or is_approval_due(consumer)

    def round_ended(self, consumer: Consumer) -> None:
        self._version = consumer.version
        self._round_at = time.monotonic()

    def is_file_due(self, consumer: Consumer) -> bool:
        """Return whether a record has waited for ``every_s`` seconds or enough records are pending to fill a file."""
        if not consumer.lag:
            return False
        if self._waiting_position != consumer.position:
            self._waiting_position = consumer.position
            self._waiting_since = time.monotonic()
        # The lag reported by the master includes time before this process started, whereas the local timer keeps
        # advancing even if the master's clock is set back.
        waited_s = max(consumer.lag_ms / 1000, time.monotonic() - self._waiting_since)
        return waited_s >= self.every_s or consumer.lag >= FILE_RECORDS


class _Printer:
    """An :class:`~replicad.archive.archiver.Observer` that prints to the console and passes on signs of life."""

    def __init__(self, target: Target, output: Console, notifier: Notifier, liveness: Liveness) -> None:
        self._liveness = liveness
        self._target = target
        self._output = output
        self._notifier = notifier
        self._line = output.progress_line()
        self.start_round(range(0))

    def start_round(self, pending: range) -> None:
        """Reset the progress display, so that short rounds show nothing."""
        self.close()
        self._pending = pending
        self._line = self._output.progress_line()
        self._estimator = Estimator()
        self._notify_at = time.monotonic() + STATUS_S

    def progress(self, offset: int) -> None:
        self._liveness.advanced()
        if offset in self._pending:
            self._show(Progress("archiving", offset - self._pending.start, len(self._pending)))

    def on_maintenance(self, progress: Progress) -> None:
        self._liveness.advanced()
        self._show(progress)

    def _show(self, progress: Progress) -> None:
        self._line.show(progress)
        now = time.monotonic()
        if now >= self._notify_at:
            self._notify_at = now + STATUS_S
            self._notifier.status(progress_text(self._estimator.estimate(progress, now=now)))

    def on_file_recorded(self, file: RecordedFile) -> None:
        self._liveness.succeeded()
        name, sha256, end, _ = file.entry
        locked_until = file.locked_until.date().isoformat() if file.locked_until else None
        text = f"{'wrote' if file.is_new else 'verified'} {self._target}/{name.path}: offsets {name.first} to {end - 1}"
        if locked_until:
            text += f", locked until {locked_until}"
        fields = {"path": name.path, "first": name.first, "end": end, "sha256": sha256}
        self.close()
        self._output.show_completed(text, {**fields, "is_new": file.is_new, "locked_until": locked_until})

    def warn(self, text: str) -> None:
        self.close()
        self._output.note(escape_text(text))

    def close(self) -> None:
        """Close the progress line so that other output can follow."""
        self._line.close()
