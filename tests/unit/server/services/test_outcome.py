"""Tests for looking up an ID while a new master truncates or replaces its record."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest

from replicad.config.live import LiveConfig
from replicad.core.master import Master
from replicad.errors import Unavailable
from replicad.process.logger import get_logger
from replicad.security.roles import ANONYMOUS
from replicad.server.services.context import NodeContext
from replicad.server.services.outcome import OutcomeService
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from tests.support.builders import LogBuilder, messages
from tests.support.memory_store import MemoryStore
from tests.support.script import master_log, stored
from tests.support.worker_runtime import worker_runtime


class Node:
    """A worker with one committed record and an uncommitted one, ``asked``.

    ``meanwhile`` changes its log as soon as the id is found.
    """

    def __init__(self, meanwhile: Callable[[MemoryStore, LogBuilder], None]) -> None:
        before = master_log()
        log = before.fork()
        log.add_messages(messages("asked"))
        store = stored(log, commit_size=1)
        find = store.find_ids

        def find_ids(ids: Sequence[str]) -> dict[str, int]:
            found = find(ids)
            meanwhile(store, before)
            self.runtime.machine.log.reset(store.load().tree, store.load().last_epoch, store.load().epoch_record)
            self.runtime.machine.log.commit(store.load().commit_size)
            return found

        cast(Any, store).find_ids = find_ids
        self.faults: list[BaseException] = []
        self.runtime = worker_runtime(store, fatal=self.faults.append, on_corruption=self.faults.append)
        live = LiveConfig(cast(Any, SimpleNamespace(node="n2")))
        self.outcomes = OutcomeService(NodeContext(live, self.runtime, None, get_logger("test")))

    async def outcome(self) -> pb.OutcomeResponse:
        handler: Any = self.outcomes.methods()[rpcs.OUTCOME]
        call = Mock(principal=ANONYMOUS, request=pb.OutcomeRequest(id="asked").SerializeToString())
        try:
            return pb.OutcomeResponse.FromString(await handler(call))
        finally:
            await self.runtime.close()


async def test_a_found_id_is_reported_with_its_commit_state() -> None:
    found = await Node(lambda store, before: None).outcome()
    assert (found.offset, found.epoch, found.committed) == (1, 1, False)


def drops(store: MemoryStore, before: LogBuilder) -> None:
    store.truncate(before.size)


def replaces(store: MemoryStore, before: LogBuilder) -> None:
    store.truncate(before.size)
    before.add_epoch(2, node="n3")
    store.append(before.appends[1:], commit_size=before.size)


@pytest.mark.parametrize("meanwhile", [drops, replaces])
async def test_a_dropped_id_is_not_reported_with_the_record_that_replaced_it(
    meanwhile: Callable[[MemoryStore, LogBuilder], None],
) -> None:
    node = Node(meanwhile)
    with pytest.raises(Unavailable, match="n2 has just truncated uncommitted records, including 'asked'"):
        await node.outcome()
    assert node.faults == [], "nothing is damaged"


@pytest.mark.parametrize(("offset", "reads"), [(4, 1), (5, 0), (9, 0), (10, 1)])
async def test_a_master_finds_a_recent_id_in_memory_if_its_record_is_on_disk(offset: int, reads: int) -> None:
    master = Mock(spec=Master, posts=Mock(ids={"asked": offset}))
    runtime = Mock(machine=master, store=Mock(begin=5), log=Mock(stored_size=10), wait_for_size=AsyncMock())
    runtime.read = AsyncMock(return_value={"asked": offset})
    assert await OutcomeService(Mock(runtime=runtime)).find("asked", Mock()) == offset
    assert runtime.read.call_count == reads
