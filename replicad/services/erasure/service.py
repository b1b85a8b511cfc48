"""The erasure service and its status, metrics and problems. See eraser.py for the algorithm."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from replicad.config.model import Config
from replicad.core.health import Problem, Reason
from replicad.core.worker import Worker
from replicad.errors import ConfigError, CorruptionError, DiskFullError, ServiceError, Unavailable
from replicad.node.corruption import KnownCorruption
from replicad.process.metric import Metric, Values
from replicad.progress import Progress
from replicad.services.context import NodeContext
from replicad.services.erasure.eraser import DerivedData, Eraser
from replicad.services.service import Service
from replicad.storage.erasure import logged_orders
from replicad.storage.store import ErasableStore
from replicad.wire.v1.log_pb2 import StatusResponse

CHECK_S = 0.5
SHOWN_COPIES = 5
#: Files in the data directory that hold records outside the log. They may be evidence, so only operators delete them.
_COPIES = ("log.db.*", "quarantine/*")


class ErasureService(Service):
    """Erases the records that the orders in ``erasures_file`` cover."""

    METRICS = (Metric("erasures", "Erasure orders that have been committed to this node's log."),)

    def __init__(
        self, node: NodeContext, store: ErasableStore, derived: DerivedData, corruption: KnownCorruption
    ) -> None:
        self._node = node
        self._corruption = corruption
        self._copies: list[str] = []
        self._eraser = Eraser(
            node.live,
            node.runtime,
            store,
            derived,
            pending_on=self._pending_on,
            append=lambda messages: node.append_committed(messages, f"node:{node.config.node}"),
            log=node.logger,
        )
        # Even the first status response must include all erasures, because auditors rely on that number.
        with suppress(CorruptionError):  # the first step reports it
            self._eraser.logged = logged_orders(store, size=node.runtime.commit_on_disk)
        node.check_content_readable = self._check_content_readable

    async def run(self) -> None:
        eraser = self._eraser
        runtime = self._node.runtime
        while True:
            try:
                if eraser.logged.length:
                    self._copies = await runtime.disk.read(self._find_copies)
                await eraser.step()
            except CorruptionError as exc:
                runtime.report_corruption(exc)
                eraser.progress = "corrupt records must be repaired first"
            except DiskFullError:
                eraser.progress = "the disk is full"
            except ServiceError:
                pass  # the start offset moved or the master changed; the next step retries
            differed = eraser.differs
            await asyncio.sleep(CHECK_S)
            if differed and not eraser.differs:
                self._corruption.recheck()  # without their orders, erased records were reported as corrupt

    def check_reload(self, config: Config) -> None:
        """Raise ConfigError if the new config changes or removes a committed order."""
        committed = self._eraser.committed
        for number in range(1, len(committed) + 1):
            if not config.orders.starts_with(committed.chain(number)):
                text = f"erasures_file: order {number} is already committed and cannot be changed or removed"
                raise ConfigError([f"{text}; restore line {number} of {self._node.config.erasures_file}"])

    @property
    def _differs(self) -> bool:
        machine = self._node.runtime.machine
        return self._eraser.differs or (isinstance(machine, Worker) and machine.rejects_erasure)

    def _check_content_readable(self) -> None:
        if self._differs:  # typically a snapshot that includes an old file, and therefore erased content
            raise Unavailable(
                f"{self._node.config.node} is rejecting reads because its erasures_file does not match the log; "
                "run `replicad-cli status`"
            )
        if self._eraser.blocks_reads:
            raise Unavailable(
                f"{self._node.config.node} is rejecting reads until it has applied the orders in its erasures_file; "
                "run `replicad-cli status` to see what it is waiting for"
            )

    def problems(self) -> Iterator[Problem]:
        eraser = self._eraser
        config = self._node.config
        if self._differs:
            text = "the log contains an erasure that is not in erasures_file, so reads are rejected"
            remedy = (
                f"copy the current erasures_file to {config.node} and reload it; "
                "if it is already current, stop the master, which may be compromised"
            )
            yield Problem(Reason.ERASURE_DIFFERS.value, text, remedy)
        elif eraser.finished < len(config.orders):
            text = f"{eraser.finished} of {len(config.orders)} erasures are finished"
            details = [eraser.progress, "reads are rejected" if eraser.blocks_reads else ""]
            remedy = "ensure that all nodes are running and have reloaded the same erasures_file"
            problem = Problem(Reason.ERASURE_PENDING.value, "; ".join(filter(None, [text, *details])), remedy)
            yield problem.with_values(reads="rejected") if eraser.blocks_reads else problem
        if self._copies:
            more = " and other files" if len(self._copies) > SHOWN_COPIES else ""
            text = f"erased content may remain in {', '.join(self._copies[:SHOWN_COPIES])}{more}"
            remedy = f"once you no longer need them, delete them from the data directory of {config.node}"
            yield Problem(Reason.ERASURE_COPIES.value, text, remedy)

    def metrics(self) -> Values:
        return {"erasures": self._eraser.logged.length}

    def progress(self) -> Iterator[Progress]:
        if self._eraser.running:
            yield self._eraser.running

    def add_status(self, status: StatusResponse) -> None:
        status.erasures = self._eraser.logged.length
        status.erasures_digest = self._eraser.logged.digest
        status.erasures_finished = self._eraser.finished
        status.pending_orders.extend(self._eraser.pending_digests)

    async def _pending_on(self, name: str) -> Sequence[str]:
        status = await self._node.peer_status(name)
        return status.pending_orders

    def _find_copies(self) -> list[str]:
        data_dir = Path(self._node.config.data_dir)
        try:
            return sorted(str(path.relative_to(data_dir)) for pattern in _COPIES for path in data_dir.glob(pattern))
        except OSError:
            return self._copies
