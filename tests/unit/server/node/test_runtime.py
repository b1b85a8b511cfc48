"""Tests for the runtime that drives the state machine, using a real disk thread and a store with injected failures."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest

from replicad.core.effects import Event, FrameArrived, PeerDown, PeerUp, Promote, State, Tick
from replicad.core.master import Master
from replicad.core.messages import (
    Ack,
    Fetch,
    MasterFrame,
    Ping,
    Prepare,
    PreVoteReply,
    RootQuery,
    Truncate,
    WorkerFrame,
)
from replicad.core.settings import NEVER
from replicad.errors import CorruptionError, DiskFullError, Unavailable
from replicad.log.body import decode_records
from replicad.log.results import FrameResult, Run
from replicad.log.state import Stamps
from replicad.server.node.machine_reads import SHARED_LOOKUPS
from tests.support.builders import CLUSTER, LogBuilder, messages
from tests.support.memory_store import MemoryStore
from tests.support.script import master_log, promise, stored
from tests.support.waiting import eventually
from tests.support.worker_runtime import worker_runtime

RETRY_S = 0.05


class Link:
    """A stream that records the frames sent on it."""

    def __init__(self) -> None:
        self.sent: list[MasterFrame | WorkerFrame] = []
        self.ended = ""

    def send(self, frame: MasterFrame | WorkerFrame) -> None:
        self.sent.append(frame)

    def hang_up(self, reason: str) -> None:
        self.ended = reason


class Node:
    """A running worker."""

    def __init__(self, store: MemoryStore) -> None:
        self.faults: list[BaseException] = []
        self.damage: list[CorruptionError] = []
        self.runtime = worker_runtime(
            store, fatal=self.faults.append, on_corruption=self.damage.append, retry_s=RETRY_S
        )

    def calls(self, peer: str, frame: MasterFrame) -> Link:
        """Deliver a master's first frame on a new stream."""
        link = self.runtime.links[peer] = Link()
        self.runtime.feed(PeerUp(peer))
        self.runtime.feed(FrameArrived(peer, frame))
        return link

    def ends(self, peer: str) -> None:
        del self.runtime.links[peer]
        self.runtime.feed(PeerDown(peer, "gone"))


@asynccontextmanager
async def running(store: MemoryStore) -> AsyncIterator[Node]:
    node = Node(store)
    node.runtime.start()
    yield node
    await node.runtime.close()
    assert node.faults == []


async def until(look: Callable[[], bool], what: str) -> None:
    async def seen() -> bool:
        return look()

    await eventually(seen, within_s=5, what=what)


def failing(function: Callable[..., object], fails: Callable[..., Exception | None]) -> Callable[..., object]:
    def call(*arguments: object, **named: object) -> object:
        if (error := fails(*arguments)) is not None:
            raise error
        return function(*arguments, **named)

    return call


async def test_a_promise_waiting_for_disk_space_is_dropped_after_a_higher_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = MemoryStore(decode_records)
    tries: list[int] = []

    def fails(epoch: int, *_: object) -> Exception | None:
        tries.append(epoch)
        return DiskFullError("no room") if epoch == 5 else None

    monkeypatch.setattr(store, "set_promise", failing(store.set_promise, fails))
    async with running(store) as node:
        first = node.calls("n1#1", Prepare(CLUSTER, "n1", 5))
        await until(lambda: tries == [5], "the promise is tried")
        second = node.calls("n3#1", Prepare(CLUSTER, "n3", 6))
        await until(lambda: bool(second.sent), "the higher one is made")
        await asyncio.sleep(3 * RETRY_S)  # long enough for the unwanted event to occur
        assert (tries, first.sent) == ([5, 6], [])
        assert (store.load().promised_epoch, store.load().promised_to) == (6, "n3")


async def test_promises_of_a_lower_epoch_do_not_count_for_a_higher_one() -> None:
    """A Promise does not include its epoch, so a master inherits a worker's streams but not a master's."""
    async with running(stored()) as node:
        link = Link()
        node.runtime.peer_up("n1", link)
        node.runtime.feed(Promote())
        asked_ms = node.runtime.machine.settings.uptime_ms(asyncio.get_running_loop().time())
        node.runtime.frame_arrived("n1", link, PreVoteReply("n1", 0, "", 0, 0, granted=True, asked_ms=asked_ms))
        await until(lambda: Prepare(CLUSTER, "n2", 1) in link.sent, "the master asks for a promise")
        node.runtime.feed(Promote(accept_data_loss=True))
        with pytest.raises(Unavailable, match="changing roles"):
            await node.runtime.confirm_master(5)
        await until(lambda: node.runtime.machine.detail.startswith("2 of 3 voters must promise"), "the next epoch")
        node.runtime.frame_arrived("n1", link, promise("n1"))
        assert link.ended
        assert (node.runtime.machine.epoch, node.runtime.machine.log.tip) == (2, 0)


async def elected(node: Node, log: LogBuilder) -> Master:
    """Make the node an open master. The test plays n1, which has the same log."""
    runtime = node.runtime
    link = Link()
    runtime.peer_up("n1", link)
    runtime.feed(Promote())
    asked_ms = runtime.machine.settings.uptime_ms(asyncio.get_running_loop().time())
    runtime.frame_arrived("n1", link, PreVoteReply("n1", 0, "", 0, 0, granted=True, asked_ms=asked_ms))
    await until(lambda: any(isinstance(frame, Prepare) for frame in link.sent), "the master asks for a promise")
    master = runtime.machine
    assert isinstance(master, Master)
    size = master.log.tip
    runtime.frame_arrived("n1", link, promise("n1", log))
    await until(lambda: master.log.stored_size > size, "the epoch's first record is stored")
    runtime.frame_arrived("n1", link, Ack(master.log.tip, probe=0))
    await until(lambda: master.state is not State.OPENING, "the master is open")
    return master


def damaged_log(monkeypatch: pytest.MonkeyPatch, method: str, broken: list[bool]) -> tuple[MemoryStore, LogBuilder]:
    """Return a three-batch log. Reads through ``method`` report corruption while ``broken`` is non-empty."""
    log = LogBuilder()
    for _ in range(3):
        log.add()
    store = stored(log)
    original = getattr(store, method)
    monkeypatch.setattr(
        store, method, failing(original, lambda *_: CorruptionError("damaged", offset=1) if broken else None)
    )
    return store, log


async def greeted(node: Node, peer: str, epoch: int) -> Link:
    link = node.calls(peer, Prepare(CLUSTER, "n1", epoch))
    await until(lambda: bool(link.sent), "the worker says Welcome")
    return link


async def test_a_failed_root_read_for_a_closed_stream_blocks_no_later_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    broken = [True]
    store, log = damaged_log(monkeypatch, "root_at", broken)
    async with running(store) as node:
        await greeted(node, "n1#1", 5)
        node.runtime.feed(FrameArrived("n1#1", RootQuery(2)))
        await until(lambda: node.runtime.machine.log.pending_root_reads == 1, "it is asked")
        node.ends("n1#1")
        broken.clear()
        await until(lambda: node.runtime.machine.log.pending_root_reads == 0, "it is given up")
        await greeted(node, "n1#2", 5)
        node.runtime.feed(FrameArrived("n1#2", Truncate(log.size - 1)))
        await until(lambda: store.load().size == log.size - 1, "the surplus is put aside")


@pytest.mark.parametrize(("method", "question"), [("read", Fetch(0, 1 << 20)), ("root_at", RootQuery(2))])
async def test_local_corruption_does_not_keep_a_campaigning_node_waiting(
    monkeypatch: pytest.MonkeyPatch, method: str, question: Fetch | RootQuery
) -> None:
    store, _ = damaged_log(monkeypatch, method, [True])
    async with running(store) as node:
        link = await greeted(node, "n1#1", 5)
        node.runtime.feed(FrameArrived("n1#1", question))
        await until(lambda: link.ended == "damaged", "another node is left to be asked")


async def test_post_whose_id_cannot_be_looked_up_reports_the_corruption_and_waits_for_the_repair(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The store does not reject duplicate IDs, so only the lookup prevents an ID from being stored twice."""
    broken = [True]
    log = master_log(1, node="n2")
    store = stored(log)
    monkeypatch.setattr(
        store, "find_ids", failing(store.find_ids, lambda _: CorruptionError("bad") if broken else None)
    )
    last = log.appends[-1]
    retry = messages(last.ids[0], payloads=decode_records(last.batch.body).payloads[:1])
    async with running(store) as node:
        runtime = node.runtime
        master = await elected(node, log)
        size = master.posts.next_offset
        results = asyncio.Queue[FrameResult]()
        runtime.submit(retry, author="anonymous", nodes=1, deadline=NEVER, on_result=results.put_nowait)
        await until(lambda: len(node.damage) > 1, "the look-up has failed twice")
        broken.clear()
        result = await results.get()
        assert list(result.runs) == [Run(0, 1, last.batch.first_offset, duplicate=True)]
        assert master.posts.next_offset == size


@pytest.mark.parametrize("corrupt_id", ["", "0-7"])
async def test_concurrent_posts_share_lookups_but_not_their_failures(
    monkeypatch: pytest.MonkeyPatch, corrupt_id: str
) -> None:
    reads: list[list[str]] = []

    def fault(ids: list[str]) -> Exception | None:
        reads.append(ids)
        return CorruptionError("bad") if corrupt_id in ids else None

    log = master_log(1, node="n2")
    store = stored(log)
    authors = {f"0-{number}": "flooder" for number in range(2 * SHARED_LOOKUPS)} | {"0-last": "honest"}
    async with running(store) as node:
        await elected(node, log)
        monkeypatch.setattr(store, "find_ids", failing(store.find_ids, fault))
        results: dict[str, FrameResult] = {}
        for message_id, author in authors.items():
            on_result = partial(results.__setitem__, message_id)
            node.runtime.submit(messages(message_id), author=author, nodes=1, deadline=NEVER, on_result=on_result)
        await until(lambda: results.keys() == authors.keys() - {corrupt_id}, "the other posts have results")
    assert len({result.runs[0].first_offset for result in results.values()}) == len(results)
    assert "0-last" in reads[0], "authors take turns"
    assert corrupt_id or list(map(len, reads)) == [SHARED_LOOKUPS, SHARED_LOOKUPS, 1]


async def test_the_timer_calls_the_machine_only_when_something_is_due(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every post postpones the deadline. The timer is not rescheduled, so it fires early."""
    async with running(MemoryStore(decode_records)) as node:
        await greeted(node, "n1#1", 1)
        machine, events = node.runtime.machine, list[object]()
        step = machine.step

        def noting(event: Event, **clocks: Any) -> Any:
            events.append(event)
            due[:] = [float("inf")]
            return step(event, **clocks)

        due = [asyncio.get_running_loop().time() + 60]
        monkeypatch.setattr(machine, "step", noting)
        monkeypatch.setattr(machine, "wake_at", lambda: due[0])
        node.runtime._timer.fire()
        assert events == []
        due[0] = 0.0
        node.runtime._timer.fire()
        assert events == [Tick()]


async def test_a_bug_in_the_timer_stops_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without its timer, a node would look alive but do nothing."""
    async with running(MemoryStore(decode_records)) as node:
        bug = AssertionError("a bug")

        def wake_at() -> float:
            raise bug

        monkeypatch.setattr(node.runtime.machine, "wake_at", wake_at)
        node.runtime._timer.fire()
        assert node.faults == [bug]
        node.faults.clear()


async def test_request_during_the_write_of_a_rollback_gets_its_response() -> None:
    store = stored(master_log(), commit_size=1)
    store.set_stamps(Stamps(own=1, excused={"n1": 0}))
    faults: list[BaseException] = []
    runtime = worker_runtime(store, fatal=faults.append)
    runtime.feed(FrameArrived("n1", Ping(0, is_answer=True, receiver="n2", receiver_stamp=2)))
    assert runtime.is_changing_role
    with pytest.raises(Unavailable, match="is now a worker"):
        async with asyncio.timeout(10):
            await runtime.switchover("n3", timeout_s=10)
    assert store.load().membership.partial
    await runtime.close()
    assert faults == []
