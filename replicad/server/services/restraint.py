"""Keep one principal from filling the disks. :mod:`replicad.limits.restraint` makes the decision.

Every node charges the authors of the batches that it appends, and saves the totals. A new master therefore knows the
same history as the old one, and duplicates and rejected posts cost nothing. A node that has a log but no
totals, as after a restore, estimates them from the log.
"""

from __future__ import annotations

import asyncio
import random
import shutil
import time
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

import zstandard

from replicad.config.role import Role
from replicad.core.health import Problem, Reason
from replicad.core.master import Master
from replicad.errors import OffsetExpired, PeerError, RateLimited, ServiceError, StorageError
from replicad.files import checksummed_json, replace_with_checksummed_json
from replicad.limits.restraint import DAY_S, HISTORY_DAYS, Quorum, Restraint
from replicad.log.batch import Append
from replicad.log.block import BLOCK_BYTES
from replicad.log.record import ID_AT, ID_LENGTH_AT, SALT_BYTES
from replicad.process.metric import Metric, Values
from replicad.server.node.rate_limit import BATCH_OVERHEAD_BYTES
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service, run_together
from replicad.server.transport.gate import Gate
from replicad.storage.draft import USAGE_NAME
from replicad.storage.store import Readable
from replicad.wire.v1.log_pb2 import StatusResponse

POLL_S = 0.25
REFRESH_S = 60.0  # while the log grows, the disks are measured and the history is saved at least this often
REFRESH_PARTS = 16  # and whenever this fraction of the free space may have been used
RETRY_S = 2.0  # well below the clients' default timeout, or they would give up without a retry
REPORT_S = 3600.0  # how long a principal is reported after its last rejection; senders may back off for minutes
SHOWN_NAMES = 5
MARK_BYTES = 1 << 20  # the precision with which a lag in records is converted to bytes
MAX_MARKS = 4096
INDEX_FACTOR = 8  # the size of the log and the search index, relative to the compressed payloads
MIN_DISCOUNTED_BYTES = 4096
SAMPLES_PER_DAY = 256  # enough to find the large writers, and the others are too small to be restrained


class Usage(NamedTuple):
    """One author's part of a batch, including the overhead per record and per batch."""

    raw_bytes: int
    disk_bytes: int  # an estimate that includes the search index


def usage_by_author(append: Append) -> dict[bytes, Usage]:
    records = append.records
    authors = [leaf[ID_AT + leaf[ID_LENGTH_AT] :] for leaf in records.leaves]
    if authors.count(authors[0]) == len(authors):
        size_bytes = len(append.batch.body) + BATCH_OVERHEAD_BYTES
        return {authors[0]: Usage(size_bytes, size_bytes - compression_discount(records.payloads))}
    usages: dict[bytes, Usage] = {}
    start = 0
    for author, run in groupby(authors):
        end = start + len(list(run))
        fields = (*records.leaves[start:end], *records.payloads[start:end], *records.headers[start:end])
        size_bytes = sum(map(len, fields)) + SALT_BYTES * (end - start)
        disk_bytes = size_bytes - compression_discount(records.payloads[start:end])
        earlier = usages.get(author, Usage(BATCH_OVERHEAD_BYTES, BATCH_OVERHEAD_BYTES))
        usages[author] = Usage(earlier.raw_bytes + size_bytes, earlier.disk_bytes + disk_bytes)
        start = end
    return usages


def compression_discount(payloads: Sequence[bytes]) -> int:
    """Return how many bytes of these payloads are not charged because they are extremely repetitive.

    Ordinary logs get no discount, because the search index takes about as much space as compression saves. Only bytes
    that were examined are discounted, so a repetitive start cannot disguise the rest.
    """
    content = memoryview(b"".join(payloads))
    discount_bytes = 0
    for start in range(0, len(content) - MIN_DISCOUNTED_BYTES, BLOCK_BYTES):  # the store compresses by block too
        piece = content[start : start + BLOCK_BYTES]
        disk_bytes = INDEX_FACTOR * len(zstandard.compress(piece, level=1))
        if 2 * disk_bytes > len(piece):  # compressing such data is too slow for the event loop
            break
        discount_bytes += len(piece) - disk_bytes
    return discount_bytes


def sampled_history(log: Readable, *, size: int, today: int, rng: random.Random) -> dict[str, Counter[int]]:
    """Estimate each author's bytes on the last active days before ``today``, from the first ``size`` records.

    Days are counted since 1970. Reads from disk, and raises StorageError or OffsetExpired.
    """
    history = defaultdict[str, Counter[int]](Counter)
    end = size
    for _ in range(HISTORY_DAYS + 2):  # today does not count, and the day before it may be incomplete
        if end <= log.begin or (last := log.find_batch(end - 1)) is None:
            break
        day = last.time_ms // 1000 // DAY_S
        first = log.find_batch(log.begin, since_ms=day * DAY_S * 1000, until_ms=(day + 1) * DAY_S * 1000) or last
        offsets = range(first.first_offset, end)
        end = offsets.start
        if day >= today:
            continue
        sample = sorted(rng.sample(offsets, min(len(offsets), SAMPLES_PER_DAY)))
        for record in log.records(sample):
            size_bytes = len(record.leaf) + len(record.salt) + len(record.headers) + len(record.payload)
            history[record.author][day] += size_bytes * len(offsets) // len(sample)
    return history


class RestraintService(Service):
    """Supplies :class:`Restraint` with the appended batches and the voters' free space, and reports its decisions."""

    METRICS = (
        Metric(
            "principal_bytes_total",
            "Uncompressed size of the principal's records that this node has appended.",
            "counter",
            "principal",
        ),
        Metric(
            "principal_restrained",
            "1 if this master is rejecting the principal's posts to protect the disks; otherwise absent.",
            label="principal",
        ),
    )

    def __init__(self, node: NodeContext, gate: Gate) -> None:
        self._node = node
        self._access = gate.access
        self._limit_log = gate.limit_log
        self._path = Path(node.config.data_dir) / USAGE_NAME
        self._restraint = Restraint(self._quorum())
        self._bytes = Counter[str]()  # since startup, by author
        self._rejected_at: dict[str, float] = {}  # monotonic time, by principal
        self._limiting_node = ""  # whose disk was the last to restrain a principal
        self._rejections = 0
        self._free_bytes = 0  # on this node's disk, above the reserve
        self._size_bytes = 0  # of this node's disk
        self._marks: deque[int] = deque(maxlen=MAX_MARKS)  # the log size after each MARK_BYTES
        self._unseen_size = node.runtime.log.stored_size  # the number of records that the history does not cover
        try:
            self._restraint.restore(checksummed_json(self._path))
            self._unseen_size = 0
        except FileNotFoundError:
            pass
        except (OSError, ValueError, KeyError, TypeError) as exc:
            node.logger.warning("usage_file_error", f"cannot read {self._path}: {exc}; estimating it from the log")
        self._read_config()
        node.live.on_replaced(self._read_config)
        node.runtime.on_append(self._charge)

    def _read_config(self) -> None:
        principals = self._access.principals
        self._writers = principals.names_with(Role.WRITER)
        exempt = {principal.name for principal in self._node.config.principals if principal.unrestrained}
        if len(self._writers) == 1:  # there is nobody to save the space for
            exempt |= self._writers
        # Readers append records too, by committing consumer positions.
        self._restrainable = (self._writers | principals.names_with(Role.READER)) - exempt

    def _quorum(self) -> Quorum:
        """Return the disks that posts need. A worker judges like the master, so that both keep the same history."""
        machine = self._node.runtime.machine
        settings = machine.settings
        if not isinstance(machine, Master):
            return Quorum(machine.master, settings.needed_voters)
        failing = {name for name, worker in machine.workers.items() if not worker.is_storing}
        return Quorum(settings.node, settings.needed_voters, failing)

    def _charge(self, append: Append) -> None:
        marks_before = self._restraint.written_bytes // MARK_BYTES
        for encoded, usage in usage_by_author(append).items():
            author = encoded.decode(errors="replace")
            self._bytes[author] += usage.raw_bytes
            # With the current time, catching up on several days would look like a flood.
            self._restraint.wrote(author, usage.disk_bytes, now=append.batch.time_ms / 1000)
        self._marks.extend([append.batch.end] * (self._restraint.written_bytes // MARK_BYTES - marks_before))

    def error_for(self, author: str, master: Master) -> RateLimited | None:
        """Return the error for the author's new records, if any. Call :meth:`rejected` if it is sent."""
        if author not in self._restrainable:
            return None
        pending_bytes = master.posts.backlog.bytes_of(author)
        if not self._restraint.must_wait(author, pending_bytes=pending_bytes, now=time.time()):
            return None
        self._limiting_node = self._restraint.limiting_node(pending_bytes=pending_bytes)
        return RateLimited(
            f"{author} is restrained: the disk of {self._limiting_node} is nearly full, and {author} is new or above "
            "its usual volume; try again later, or ask an operator to add space or exempt it",
            retry_after_s=RETRY_S,
        )

    def rejected(self, author: str, error: RateLimited) -> None:
        """Report that a request has failed with the result of :meth:`error_for`."""
        self._rejected_at[author] = time.monotonic()
        self._rejections += 1
        self._limit_log.reached("disk", error.message, principal=author)

    def _restrained(self) -> list[str]:
        if self._node.acting_master is None:
            return []
        since = time.monotonic() - REPORT_S
        recent = {name for name, rejected_at in self._rejected_at.items() if rejected_at > since}
        return sorted(filter(self._restraint.is_flooding, recent & self._restrainable))

    def problems(self) -> Iterator[Problem]:
        if names := self._restrained():
            more = " and others" if len(names) > SHOWN_NAMES else ""
            node = self._limiting_node
            text = f"the disk of {node} is nearly full, so it is restraining {', '.join(names[:SHOWN_NAMES])}{more}"
            remedy = (
                f"add space on {node} or, if the posts are a flood, revoke the token; see docs/operate/disk-space.md"
            )
            problem = Problem(Reason.WRITER_RESTRAINED.value, text, remedy)
            yield problem.with_values(principals=" ".join(names), disk=node)

    def metrics(self) -> Values:
        return {
            "principal_bytes_total": dict.fromkeys(self._writers, 0) | self._bytes,
            "principal_restrained": dict.fromkeys(self._restrained(), 1),
        }

    def add_status(self, status: StatusResponse) -> None:
        status.disk_free_bytes = self._free_bytes
        status.disk_size_bytes = self._size_bytes

    async def run(self) -> None:
        config = self._node.config
        peers = [node.name for node in config.nodes if node.voter and node.name != config.node]
        await run_together(
            self._watch_quorum(),
            self._watch_own_disk(),
            self._hand_over_if_nearly_full(),
            self._keep_saved(),
            *map(self._watch_peer, peers),
        )

    async def close(self) -> None:
        await self._save()

    async def _learn_history(self) -> None:
        runtime = self._node.runtime
        while self._unseen_size and self._restrainable:
            today = int(time.time() // DAY_S)
            rng = random.SystemRandom()
            try:
                history = await runtime.disk.read(
                    partial(sampled_history, runtime.store, size=self._unseen_size, today=today, rng=rng)
                )
            except OffsetExpired:
                continue  # retention has moved the start offset
            except (StorageError, ValueError) as exc:
                self._node.logger.warning("usage_file_error", f"cannot read the log: {exc}; all writers count as new")
                return
            for author, bytes_by_day in history.items():
                self._restraint.learn(author, bytes_by_day, now=time.time())
            return

    async def _watch_quorum(self) -> None:
        while True:
            self._restraint.quorum = self._quorum()
            await asyncio.sleep(POLL_S)

    async def _hand_over_if_nearly_full(self) -> None:
        """Hand over if only this master's disk restrains writers. It would otherwise never fill up and do so itself."""
        while True:
            rejections = self._rejections
            await asyncio.sleep(RETRY_S)
            master = self._node.acting_master
            if master is None or self._rejections == rejections:
                continue
            successor = master.successor
            if not self._restraint.can_replace_master(successor):
                continue
            text = f"switching over to {successor} because this node's disk is nearly full"
            self._node.logger.warning("automatic_switchover", text, peer=successor)
            with suppress(ServiceError):  # the master logs a failure
                await self._node.runtime.switchover(successor, master.settings.failover_s)
            await asyncio.sleep(master.settings.step_down_interval_s)

    async def _watch_own_disk(self) -> None:
        runtime = self._node.runtime
        while True:
            with suppress(OSError):  # the disk probe reports a failing disk
                self._size_bytes = (await runtime.disk.read(partial(shutil.disk_usage, self._path.parent))).total
            self._free_bytes = runtime.store.spare_bytes
            self._measured(self._node.config.node, free_bytes=self._free_bytes, size_bytes=self._size_bytes)
            await asyncio.sleep(POLL_S)

    async def _watch_peer(self, name: str) -> None:
        while True:
            if not self._restrainable:
                await asyncio.sleep(POLL_S)
                continue
            try:
                status = await self._node.peer_status(name)
            except (ServiceError, PeerError):
                status = StatusResponse()
            free_bytes = status.disk_free_bytes
            if free_bytes:  # a lagging node still needs space for the records that it lacks
                free_bytes = max(1, free_bytes - MARK_BYTES * sum(size > status.size for size in self._marks))
            self._measured(name, free_bytes=free_bytes, size_bytes=status.disk_size_bytes)
            if status.disk_free_bytes:
                await self._wait_until_stale()
            else:
                await asyncio.sleep(RETRY_S)

    def _measured(self, name: str, *, free_bytes: int, size_bytes: int) -> None:
        self._restraint.measured(name, free_bytes=free_bytes, size_bytes=size_bytes, now=time.time())

    async def _wait_until_stale(self) -> None:
        """Wait until enough has happened to justify another measurement or save."""
        started_at = time.monotonic()
        written_bytes = self._restraint.written_bytes
        rejections = self._rejections
        while True:
            await asyncio.sleep(POLL_S)
            waited_s = time.monotonic() - started_at
            new_bytes = self._restraint.written_bytes - written_bytes
            if new_bytes and (waited_s >= REFRESH_S or new_bytes * REFRESH_PARTS >= self._restraint.free_bytes()):
                return
            if self._rejections > rejections and waited_s >= RETRY_S:  # somebody is waiting for more space
                return

    async def _keep_saved(self) -> None:
        await self._learn_history()
        while True:
            await self._wait_until_stale()
            await self._save()

    async def _save(self) -> None:
        snapshot = self._restraint.snapshot(self._writers | self._restrainable)
        if not (self._node.config.principals and snapshot["accounts"]):
            return
        try:
            await self._node.runtime.disk.read(partial(replace_with_checksummed_json, self._path, snapshot))
        except OSError as exc:
            text = f"cannot write {self._path}: {exc.strerror}; a restart would lose the writers' recent history"
            self._node.logger.warning("usage_file_error", text)
