"""``replicad-archive run``: decide when to write a file, and try again after a failure."""

from __future__ import annotations

import math
import time
from contextlib import closing, suppress
from random import Random

from replicad.archive.archiver import FILE_RECORDS, Archiver, Done
from replicad.archive.target import Target
from replicad.cli.output import Output, ProgressLine
from replicad.client import Client, Consumer
from replicad.client.retry import may_retry
from replicad.config.units import period_text
from replicad.errors import IdConflict, PeerError, ServiceError, TargetError
from replicad.net.backoff import backoff_s
from replicad.process.systemd import Notifier

POLL_S = 10.0  # between two looks at the consumer
RETRY_S, RETRY_MAX_S = 1.0, 60.0  # after a failure, doubling
ONCE_ATTEMPTS = 3


class Service:
    """Archives until it is stopped or, with ``once``, up to the end of the log at its start."""

    def __init__(
        self, client: Client, target: Target, output: Output, *, consumer: str, once: bool, every_s: float
    ) -> None:
        self._client, self._target, self._output, self._notifier = client, target, output, Notifier()
        self._name, self._once, self._every_s = consumer, once, every_s
        self._progress = ProgressLine("archiving", output)
        self._archiver = Archiver(client, target, self._show_progress, output.note)
        self._offsets: range | None = None  # that waited at the start; None until the checks have passed
        self._waiting = (-1, math.inf)  # a position, and since when records wait there; the master's clock may jump

    def run(self) -> None:
        """Raise an error that needs an operator; with ``once``, any error at the third attempt."""
        failures = 0
        while True:
            try:
                with closing(self._progress):
                    if not self._step():
                        return
                failures = 0
            except (TargetError, PeerError, ServiceError) as error:
                is_final = isinstance(error, ServiceError) and not may_retry(error, math.inf)
                if is_final or (self._once and failures + 1 == ONCE_ATTEMPTS):
                    raise
                delay_s = backoff_s(failures, low_s=RETRY_S, high_s=RETRY_MAX_S, rng=Random())  # noqa: S311 - jitter
                self._output.note(text := f"{error}; nothing is skipped; trying again in {delay_s:.1f} s")
                self._notifier.status(text)
                time.sleep(delay_s)
                failures += 1

    def _step(self) -> bool:
        """Archive a file if one is due, or wait. Return False at the end."""
        consumer = self._client.consumer(self._name)
        if self._offsets is None:
            self._check(consumer)
            self._offsets = range(consumer.position, consumer.commit_size)
        self._notifier.status(f"position {consumer.position}, lag {consumer.lag}")
        if self._once and consumer.commit_size - consumer.lag >= self._offsets.stop:
            return False
        if not self._is_due(consumer):
            time.sleep(min(POLL_S, self._every_s / 4))
        elif done := self._archiver.archive_next(consumer):
            self._report(done)
        return True

    def _check(self, consumer: Consumer) -> None:
        # This moves nothing, and fails unless the principal may commit. A conflict is another archiver's commit.
        with suppress(IdConflict):
            self._client.commit_consumer(consumer.name, consumer.position, version=consumer.version)
        self._target.prepare()
        self._archiver.check_last_file(consumer)
        self._notifier.ready()
        if not self._once and self._every_s >= (warn_s := consumer.warn_after_ms / 1000):
            self._output.note(
                f"the cluster's status will warn after {period_text(warn_s)}, before each file is due; to change "
                f"that: replicad-cli consumers reset {consumer.name} --warn-after {period_text(3 * self._every_s)}"
            )

    def _is_due(self, consumer: Consumer) -> bool:
        if not consumer.lag:
            return False
        if self._waiting[0] != consumer.position:
            self._waiting = consumer.position, time.monotonic()
        waited_s = max(consumer.lag_ms / 1000, time.monotonic() - self._waiting[1])
        return self._once or waited_s >= self._every_s or consumer.lag >= FILE_RECORDS

    def _show_progress(self, offset: int) -> None:
        if self._offsets and offset in self._offsets:
            self._progress.show((offset - self._offsets.start) / len(self._offsets))

    def _report(self, done: Done) -> None:
        (name, sha256), end = done.note, done.end
        self._progress.close()
        self._output.show_completed(
            f"{'wrote' if done.is_new else 'verified'} {self._target}/{name.path}: offsets {name.first} to {end - 1}",
            {"path": name.path, "first": name.first, "end": end, "sha256": sha256, "is_new": done.is_new},
        )
