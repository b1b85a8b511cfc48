"""Tests for scheduling scrubs and repairs. Irreparable corruption must not block the remaining work."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.errors import CorruptionError
from replicad.log.tree import Tree
from replicad.process.logger import get_logger
from replicad.server.node.corruption import KnownCorruption
from replicad.server.node.repair import Fetch
from replicad.server.node.runtime import Runtime
from replicad.server.node.scrub import POSITION_NAME, STEP_BYTES, Scrubber, rest_s
from replicad.storage.sqlite import SqliteStore
from replicad.storage.store import Gap, ScrubStep
from tests.support.storage_log import CLUSTER, NODE, LogMaker
from tests.support.waiting import eventually

STRUCTURE, GONE = 10, 99  # offsets: in a page that is malformed, and of what was taken off the log


class Store:
    """A fake log in which even checking the offset STRUCTURE fails."""

    def __init__(self, looked: Callable[[], None] = lambda: None) -> None:
        self._looked = looked

    def base(self) -> None:
        return None

    def id_repair(self) -> SimpleNamespace:
        return SimpleNamespace(rows=[], step=lambda: False)

    def duplicate_ids(self) -> Iterator[object]:
        return iter(())

    def gap_at(self, offset: int) -> Gap:
        if offset == STRUCTURE:
            raise CorruptionError("database disk image is malformed")
        return Gap(offset, offset, 1, None)

    def scrub_step(self, tree: Tree, *, until: int, max_bytes: int) -> ScrubStep:
        assert tree.size < until
        assert max_bytes
        self._looked()
        after = tree.copy()
        after.append([bytes(32)])
        return ScrubStep(after, 1, None)


class Disk:
    async def read(self, call: Callable[[], object]) -> object:
        return call()


def config_of(data_dir: Path = Path("/nonexistent"), *, rate: int = 1 << 20, interval_s: float = 0.2) -> Config:
    limits = SimpleNamespace(scrub_rate=rate)
    timeouts = SimpleNamespace(scrub_interval_s=interval_s)
    return cast(Config, SimpleNamespace(limits=limits, timeouts=timeouts, nodes=(), former_nodes=(), data_dir=data_dir))


def scrubbing_of(
    damage: KnownCorruption,
    *,
    records: int,
    store: Store | SqliteStore | None = None,
    live: LiveConfig | None = None,
) -> Scrubber:
    async def size(_: str) -> int:
        return records

    return Scrubber(
        live or LiveConfig(config_of()),
        cast(Runtime, SimpleNamespace(disk=Disk(), visible_size=size)),
        cast(SqliteStore, store or Store()),
        damage,
        fetch=cast(Fetch, None),
        first_delay_s=0.2,
        retry_s=0.05,
        log=get_logger("test"),
    )


async def test_corruption_found_by_a_reader_is_repaired_during_a_long_scrub() -> None:
    damage = KnownCorruption(log=get_logger("test"), changed=lambda: None)
    scrub = scrubbing_of(damage, records=1 << 40)
    task = asyncio.get_running_loop().create_task(scrub.run())
    await asyncio.sleep(0.5)
    damage.found(CorruptionError("damaged", offset=GONE))

    async def it_is_seen_to() -> bool:
        return GONE not in damage.offsets

    try:
        await eventually(it_is_seen_to, within_s=5, what="it is looked at")
        assert not scrub.scrubbed_ms
        assert scrub.progress is not None
        assert 0 < scrub.progress.done < scrub.progress.total == 1 << 40
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_finishing_a_scrub_does_not_clear_corruption_found_meanwhile() -> None:
    damage = KnownCorruption(log=get_logger("test"), changed=lambda: None)
    store = Store(lambda: damage.found(CorruptionError("damaged", offset=STRUCTURE)))
    scrub = scrubbing_of(damage, records=3, store=store, live=LiveConfig(config_of(interval_s=60.0)))
    task = asyncio.get_running_loop().create_task(scrub.run())

    async def scrubbed() -> bool:
        return scrub.scrubbed_ms > 0

    try:
        await eventually(scrubbed, within_s=5, what="the whole log is looked over")
        assert STRUCTURE in damage.offsets
        assert scrub.progress is None
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_corrupt_structure_does_not_block_other_scrub_work() -> None:
    damage = KnownCorruption(log=get_logger("test"), changed=lambda: None)
    scrub = scrubbing_of(damage, records=0)
    task = asyncio.get_running_loop().create_task(scrub.run())
    damage.found(CorruptionError("damaged", offset=STRUCTURE))
    damage.found(CorruptionError("damaged", offset=GONE))

    async def the_other_is_seen_to() -> bool:
        return GONE not in damage.offsets and STRUCTURE in damage.offsets

    async def scrubbed() -> bool:
        return scrub.scrubbed_ms > 0

    try:
        await eventually(the_other_is_seen_to, within_s=5, what="the damage behind it is looked at")
        await eventually(scrubbed, within_s=5, what="and the whole log is")
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


@pytest.mark.parametrize(("edit", "resumed_at"), [(None, 4), ("5", 4), ("99", 0), ("-1", 0), ("junk", 0)])
@pytest.mark.extended
async def test_interrupted_scrub_resumes_and_the_next_one_starts_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, edit: str | None, resumed_at: int
) -> None:
    monkeypatch.setattr("replicad.server.node.scrub.SAVE_S", 0)
    data_dir = tmp_path / "data"
    maker = LogMaker()
    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:
        store.append([maker.append(2, payload_bytes=STEP_BYTES // 2) for _ in range(4)], commit_size=8)

        async def offsets_until_crash(steps: int) -> list[int]:
            offsets = []

            def scrub_step(tree: Tree, **options: Any) -> ScrubStep:
                offsets.append(tree.size)
                if len(offsets) == steps:
                    raise InterruptedError
                return SqliteStore.scrub_step(store, tree, **options)

            monkeypatch.setattr(store, "scrub_step", scrub_step)
            corruption = KnownCorruption(log=get_logger("test"), changed=lambda: None)
            with pytest.raises(InterruptedError):
                await scrubbing_of(corruption, records=8, store=store, live=LiveConfig(config_of(data_dir))).run()
            assert not corruption.offsets
            return offsets

        assert await offsets_until_crash(3) == [0, 2, 4]
        if edit is not None:
            (data_dir / POSITION_NAME).write_text(edit)
        expected = [*range(resumed_at, 8, 2), 0]
        assert await offsets_until_crash(len(expected)) == expected


async def test_position_file_is_ignored_after_startup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data_dir = tmp_path / "data"
    maker = LogMaker()
    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:
        store.append([maker.append(2) for _ in range(4)], commit_size=8)

        def forge_position() -> None:
            (data_dir / POSITION_NAME).write_text("6")

        def scrub_step(tree: Tree, **_options: Any) -> ScrubStep:
            raise InterruptedError(f"started at {tree.size}")

        monkeypatch.setattr(store, "base", forge_position)  # the first call of every scrub
        monkeypatch.setattr(store, "scrub_step", scrub_step)
        corruption = KnownCorruption(log=get_logger("test"), changed=lambda: None)
        with pytest.raises(InterruptedError, match="started at 0"):
            await scrubbing_of(corruption, records=8, store=store, live=LiveConfig(config_of(data_dir))).run()


async def test_paused_scrub_resumes_at_its_saved_position(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicad.server.node.scrub.SAVE_S", 0)
    data_dir = tmp_path / "data"
    live = LiveConfig(config_of(data_dir))
    maker = LogMaker()
    with closing(SqliteStore(data_dir, cluster=CLUSTER, node=NODE)) as store:
        store.append([maker.append(2, payload_bytes=STEP_BYTES // 2) for _ in range(4)], commit_size=8)
        offsets = []

        def scrub_step(tree: Tree, **options: Any) -> ScrubStep:
            offsets.append(tree.size)
            if len(offsets) == 2:
                live.replace(config_of(data_dir, rate=0))
                # The fake disk never yields to the event loop, so this runs only after the scrub has stopped.
                asyncio.get_running_loop().call_soon(live.replace, config_of(data_dir))
            if len(offsets) == 4:
                raise InterruptedError
            return SqliteStore.scrub_step(store, tree, **options)

        monkeypatch.setattr(store, "scrub_step", scrub_step)
        corruption = KnownCorruption(log=get_logger("test"), changed=lambda: None)
        with pytest.raises(InterruptedError):
            await scrubbing_of(corruption, records=8, store=store, live=live).run()
    assert offsets == [0, 2, 2, 4]


@pytest.mark.parametrize(("log_gib", "days"), [(1, 1 / 84.375), (253.125, 3), (580, 3), (20_000, 3)])
def test_the_default_rate_is_one_mib_per_second_or_finishes_in_three_days(log_gib: float, days: float) -> None:
    steps = log_gib * (1 << 30) / STEP_BYTES
    assert steps * rest_s(STEP_BYTES, share=1 / steps, rate=None) == pytest.approx(days * 86400)
    assert rest_s(STEP_BYTES, share=1 / steps, rate=STEP_BYTES) == 1
