"""Tests for the master's per-worker progress: session phases, the send window, and batches from memory or disk."""

from __future__ import annotations

import pytest

from replicad.core.effects import Effect, ReadBatches
from replicad.core.local_log import LocalLog
from replicad.core.messages import Ack
from replicad.core.progress import Health, Phase, WorkerProgress
from replicad.errors import InvariantError
from tests.support.builders import LogBuilder, empty_start
from tests.support.script import promise, stored
from tests.support.transcript import show_all

CACHE_ALL = 1 << 30


def log_of(*counts: int, cache_bytes: int = CACHE_ALL, stored_size: int | None = None) -> tuple[LocalLog, LogBuilder]:
    """A master's log of batches of these counts, in memory, and on disk up to ``stored_size`` (all of it)."""
    builder = LogBuilder()
    log = LocalLog.restore(empty_start(), cache_bytes)
    for count in counts:
        append = builder.add(count)
        log.appended(append, builder.tree.copy())
    log.stored(builder.size if stored_size is None else stored_size)
    return log, builder


def worker(*, window_bytes: int = 1 << 20, read_bytes: int = 1 << 16) -> WorkerProgress:
    return WorkerProgress("n2", window_bytes, read_bytes)


def with_promise(log: LogBuilder | None = None, *, commit_size: int = 0, window_bytes: int = 1 << 20) -> WorkerProgress:
    """A worker that has sent Promise with this log."""
    progress = worker(window_bytes=window_bytes)
    progress.up(10.0)
    progress.phase, progress.promise = Phase.HELD, promise("n2", log, commit_size=commit_size)
    return progress


def replicating(log: LocalLog, builder: LogBuilder, *, window_bytes: int = 1 << 20) -> WorkerProgress:
    """A worker that is in sync with the log."""
    progress = with_promise(builder, window_bytes=window_bytes)
    progress.begin_search(log)
    progress.truncated(log.tip, log)
    assert progress.phase is Phase.REPLICATING
    return progress


def lines(effects: list[Effect]) -> list[str]:
    return show_all(effects)


# --- the session ------------------------------------------------------------------------------------------------


def test_a_worker_is_down_and_unhealthy_until_a_stream_is_up() -> None:
    progress = worker()
    assert (progress.phase, progress.health) == (Phase.DOWN, Health.UNHEALTHY)
    progress.up(5.0)
    assert (progress.phase, progress.health) == (Phase.PREPARING, Health.HEALTHY)
    assert (progress.connected_at, progress.last_sent, progress.last_heard) == (5.0, 5.0, 0.0)


def test_every_stream_is_a_new_session() -> None:
    progress = worker()
    sessions = []
    for _ in range(3):
        progress.up(1.0)
        sessions.append(progress.session)
        progress.down("gone")
        sessions.append(progress.session)
    assert len(set(sessions)) == 6


def test_acknowledgements_still_count_while_a_worker_is_down() -> None:
    log, builder = log_of(1, 2)
    progress = replicating(log, builder)
    progress.down("gone")
    assert (progress.acked_size, progress.health, progress.detail) == (3, Health.UNHEALTHY, "gone")


def test_a_search_without_a_promise_is_a_bug() -> None:
    log, _ = log_of(1)
    with pytest.raises(InvariantError):
        worker().begin_search(log)


# --- the last common size ---------------------------------------------------------------------------------------


def test_worker_in_sync_gets_truncate_and_replicates_after_its_response() -> None:
    log, builder = log_of(1, 2)
    progress = with_promise(builder)
    assert lines(progress.begin_search(log)) == ["n2 < truncate 3"]
    assert (progress.phase, progress.acked_size) == (Phase.TRUNCATING, 0)
    assert lines(progress.truncated(3, log)) == []
    assert (progress.phase, progress.acked_size, progress.next_offset) == (Phase.REPLICATING, 3, 3)


def test_a_worker_that_lags_within_memory_is_sent_the_missing_batches() -> None:
    log, _ = log_of(1, 2, 3)
    behind = LogBuilder()
    behind.add(1)
    progress = with_promise(behind)
    assert lines(progress.begin_search(log)) == ["n2 < append 1..3 e1 commit=0", "n2 < append 3..6 e1 commit=0"]


def test_an_empty_worker_is_sent_everything_without_a_search() -> None:
    log, _ = log_of(2)
    progress = with_promise()
    assert lines(progress.begin_search(log)) == ["n2 < append 0..2 e1 commit=0"]


def test_a_root_that_is_not_in_memory_is_read_from_disk() -> None:
    log, builder = log_of(1, 2, cache_bytes=0)
    behind = LogBuilder()
    behind.add(1)
    progress = with_promise(behind)
    assert lines(progress.begin_search(log)) == ["disk: root at 1 for n2"]
    assert lines(progress.own_root_read(1, builder.appends[0].batch.root, log)) == ["disk: read 1..3 for n2"]


def test_a_worker_with_other_records_is_truncated_first() -> None:
    log, builder = log_of(1, 1)
    other = LogBuilder()
    other.add(1)
    other = other.fork(seed=9)
    other.add(1)
    other.add(1)
    progress = with_promise(other)
    assert lines(progress.begin_search(log)) == ["n2 < root? 2"]
    assert lines(progress.peer_root_arrived(2, stored(other).root_at(2), log)) == ["n2 < root? 1"]
    assert lines(progress.peer_root_arrived(1, builder.appends[0].batch.root, log)) == ["n2 < truncate 1"]
    assert progress.phase is Phase.TRUNCATING
    assert progress.acked_size == 0
    assert lines(progress.truncated(1, log)) == ["n2 < append 1..2 e1 commit=0"]
    assert (progress.phase, progress.acked_size) == (Phase.REPLICATING, 1)


def test_a_worker_with_more_records_of_the_same_log_is_truncated_to_its_end() -> None:
    log, builder = log_of(1, 1)
    ahead = builder.fork()
    ahead.add(5)
    progress = with_promise(ahead)
    assert lines(progress.begin_search(log)) == ["n2 < root? 2"]
    assert lines(progress.peer_root_arrived(2, log.tree.root(), log)) == ["n2 < truncate 2"]


def test_a_worker_whose_log_differs_below_its_commit_size_gets_no_batches() -> None:
    log, _ = log_of(2)
    other = LogBuilder(seed=5)
    other.add(2)
    progress = with_promise(other, commit_size=2)
    assert lines(progress.begin_search(log)) == ["n2 < refused fork, promised 0", "hang up n2: fork"]
    assert progress.acked_size == 0
    assert "do not delete the data directory of either node" in progress.fault


def test_a_follow_error_is_reported_until_the_worker_follows_or_disconnects() -> None:
    log, builder = log_of(2)
    other = LogBuilder(seed=5)
    other.add(2)
    progress = with_promise(other, commit_size=2)
    progress.begin_search(log)
    why = progress.fault
    progress.down("fork")
    progress.up(1.0)
    assert progress.fault == why, "it is dialled again and again"
    progress.promise = promise("n2", builder)
    progress.begin_search(log)
    progress.truncated(2, log)
    progress.acknowledged(Ack(2, 0))
    assert progress.fault == ""

    progress.fault = why
    progress.down("fork")
    progress.down("nobody takes connections there")
    assert (progress.fault, progress.detail) == ("", "nobody takes connections there")


def test_a_lagging_worker_that_accepts_batches_has_no_error() -> None:
    log, _ = log_of(1, 1, 1)
    progress = with_promise()
    progress.fault = "does not verify"
    progress.truncated(0, log)
    progress.acknowledged(Ack(0, 0))
    assert progress.fault, "it has not taken any yet"
    progress.acknowledged(Ack(1, 0))
    assert (progress.fault, progress.next_offset) == ("", 3)


def test_a_worker_that_has_committed_more_than_the_master_has_gets_no_batches() -> None:
    log, builder = log_of(2)
    ahead = builder.fork()
    ahead.add(3)
    progress = with_promise(ahead, commit_size=5)
    progress.begin_search(log)
    assert lines(progress.peer_root_arrived(2, log.tree.root(), log)) == [
        "n2 < refused fork, promised 0",
        "hang up n2: fork",
    ]


def test_the_search_does_not_ask_the_disk_for_unstored_records() -> None:
    """The worker's log ends inside a batch that this master is still writing, so the logs differ there."""
    log, _ = log_of(1, 5, stored_size=1)
    other = LogBuilder(seed=3)
    other.add(3)
    progress = with_promise(other)
    assert lines(progress.begin_search(log)) == ["n2 < root? 1"]


# --- the window -------------------------------------------------------------------------------------------------


def test_a_full_window_stops_sending_until_an_acknowledgement() -> None:
    log, builder = log_of(1)
    progress = replicating(log, builder, window_bytes=1)
    for _ in range(3):
        append = builder.add(1)
        log.appended(append, builder.tree.copy())
    assert lines(progress.feed(log)) == ["n2 < append 1..2 e1 commit=0"]
    assert lines(progress.feed(log)) == []
    progress.acknowledged(Ack(2, 0))
    assert progress.in_flight_bytes == 0
    assert lines(progress.feed(log)) == ["n2 < append 2..3 e1 commit=0"]


def test_the_window_is_counted_in_bytes_of_bodies() -> None:
    log, builder = log_of(1)
    sizes = [len(builder.fork().add(1).batch.body)]
    progress = replicating(log, builder, window_bytes=2 * sizes[0] + 1)
    for _ in range(5):
        log.appended(builder.add(1), builder.tree.copy())
    assert len(progress.feed(log)) == 3  # the third begins within the window
    assert progress.in_flight_bytes == sum(len(append.batch.body) for append in builder.appends[1:4])


def test_acknowledgements_are_cumulative() -> None:
    log, builder = log_of(1)
    progress = replicating(log, builder)
    for _ in range(3):
        log.appended(builder.add(2), builder.tree.copy())
    progress.feed(log)
    progress.acknowledged(Ack(5, 0))
    assert [end for end, _ in progress.window] == [7]
    assert progress.acked_size == 5


@pytest.mark.parametrize("size", [0, 1, 4, 100])
def test_a_stale_or_too_high_acknowledgement_is_ignored(size: int) -> None:
    log, builder = log_of(1)
    progress = replicating(log, builder)
    log.appended(builder.add(2), builder.tree.copy())
    progress.feed(log)
    progress.acknowledged(Ack(size, 0))
    assert progress.acked_size == 1


def test_an_acknowledgement_before_the_logs_agree_does_not_count() -> None:
    log, builder = log_of(1, 2)
    progress = with_promise(builder)
    progress.acknowledged(Ack(3, 0))
    assert progress.acked_size == 0
    del log


def test_latest_acknowledged_probe_never_decreases() -> None:
    log, builder = log_of(1)
    progress = replicating(log, builder)
    progress.acknowledged(Ack(1, 5))
    progress.acknowledged(Ack(1, 3))
    assert progress.probe_acked == 5


def test_a_new_stream_empties_the_window() -> None:
    log, builder = log_of(1)
    progress = replicating(log, builder)
    log.appended(builder.add(2), builder.tree.copy())
    progress.feed(log)
    progress.up(20.0)
    assert (len(progress.window), progress.in_flight_bytes, progress.phase) == (0, 0, Phase.PREPARING)
    assert lines(progress.feed(log)) == []


# --- from disk --------------------------------------------------------------------------------------------------


def behind(*, window_bytes: int = 1 << 20, read_bytes: int = 1 << 16) -> tuple[WorkerProgress, LocalLog, LogBuilder]:
    """A worker that needs batches from offset 1 on, and a log with only the batch at offset 9 in memory."""
    log, builder = log_of(1, 2, 3, 3, cache_bytes=0)
    log.appended(builder.add(1), builder.tree.copy())
    progress = worker(window_bytes=window_bytes, read_bytes=read_bytes)
    progress.up(1.0)
    progress.truncated(1, LocalLog.restore(empty_start(), 0))
    return progress, log, builder


def test_batches_missing_from_memory_are_read_from_disk_once() -> None:
    progress, log, _ = behind()
    assert lines(progress.feed(log)) == ["disk: read 1..9 for n2"]
    assert lines(progress.feed(log)) == []


def test_sending_continues_from_memory_after_the_disk_read() -> None:
    progress, log, builder = behind()
    progress.feed(log)
    batches = [append.batch for append in builder.appends[1:4]]
    assert lines(progress.batches_read(batches, log)) == [
        "n2 < append 1..3 e1 commit=0",
        "n2 < append 3..6 e1 commit=0",
        "n2 < append 6..9 e1 commit=0",
        "n2 < append 9..10 e1 commit=0",
    ]


def test_a_read_that_did_not_reach_the_end_is_followed_by_another() -> None:
    progress, log, builder = behind()
    progress.feed(log)
    assert lines(progress.batches_read([builder.appends[1].batch], log)) == [
        "n2 < append 1..3 e1 commit=0",
        "disk: read 3..9 for n2",
    ]


def test_the_disk_is_not_asked_while_the_window_is_full() -> None:
    progress, log, builder = behind(window_bytes=1)
    progress.feed(log)
    assert lines(progress.batches_read([builder.appends[1].batch], log)) == ["n2 < append 1..3 e1 commit=0"]
    progress.acknowledged(Ack(3, 0))
    assert lines(progress.feed(log)) == ["disk: read 3..9 for n2"]


def test_a_read_is_limited_to_the_free_window() -> None:
    progress, log, _ = behind(window_bytes=700, read_bytes=500)
    (effect,) = progress.feed(log)
    assert effect == ReadBatches("n2", progress.session, 1, 9, 500)
    progress, log, _ = behind(window_bytes=300, read_bytes=500)
    (effect,) = progress.feed(log)
    assert effect == ReadBatches("n2", progress.session, 1, 9, 300)


def test_non_contiguous_batches_are_not_sent() -> None:
    progress, log, builder = behind()
    progress.feed(log)
    assert lines(progress.batches_read([builder.appends[2].batch], log)) == ["disk: read 1..9 for n2"]


def test_batches_read_for_a_closed_stream_are_not_sent() -> None:
    progress, log, builder = behind()
    progress.feed(log)
    progress.down("gone")
    assert lines(progress.batches_read([builder.appends[1].batch], log)) == []


# --- commit size and heartbeats ---------------------------------------------------------------------------------


def test_the_commit_size_sent_in_a_batch_or_heartbeat_is_remembered() -> None:
    log, builder = log_of(2)
    progress = replicating(log, builder)
    log.commit(2)
    log.appended(builder.add(1), builder.tree.copy())
    assert lines(progress.feed(log)) == ["n2 < append 2..3 e1 commit=2"]
    assert progress.commit_sent == 2
    log.stored(3)
    log.commit(3)
    assert lines([progress.heartbeat(log, probe=4, now=50.0)]) == ["n2 < heartbeat commit=3 probe=4"]
    assert (progress.commit_sent, progress.last_sent) == (3, 50.0)


def test_hearing_from_a_suspected_worker_makes_it_healthy() -> None:
    progress = worker()
    progress.up(1.0)
    progress.health = Health.SUSPECTED
    progress.heard(2.0)
    assert (progress.health, progress.last_heard) == (Health.HEALTHY, 2.0)


@pytest.mark.parametrize("cache_bytes", [0, CACHE_ALL])
def test_the_root_of_the_stored_records_is_known_without_the_disk(cache_bytes: int) -> None:
    log, builder = log_of(2, 3, 1, cache_bytes=cache_bytes, stored_size=0)
    assert log.stored_root == empty_start().tree.root()
    for append in builder.appends:
        log.stored(append.batch.end)
        assert log.stored_root == append.batch.root
    shorter = log_of(2)[1].tree
    log.reset(shorter.copy(), 1, None)
    log.appended(builder.appends[1], log_of(2, 3)[1].tree)
    assert log.stored_root == shorter.root()
