"""Test that search processes are supervised: crashes, hangs, poison records, cancellation and the node's death."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest
import tantivy

from benchmarks.mixed_events import json_text, mixed_events
from replicad.client import Client
from replicad.dev import DevCluster
from replicad.errors import BadRequest, Unavailable
from replicad.limits.quota import Quota
from replicad.query.filters import Filter
from replicad.query.regexes import compile_regex
from replicad.search.index.builder import MAX_FAILURES
from replicad.search.index.documents import MARKS, OFFSET, SCHEMA, VALUES, WORDS
from replicad.search.index.splits import IndexLimits
from replicad.search.process import pool as process
from replicad.search.process.pool import ProcessFailed, ProcessPool
from replicad.search.request import parse_search
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest
from tests.integration.search import faulty_process
from tests.support.nodes import TOKEN, events, running_cluster
from tests.support.results import all_posted
from tests.support.searching import SearchedLog, flip_bit
from tests.support.waiting import PATIENCE_S, eventually_true

HANG_S = 2
ORDINARY: list[tuple[bytes, dict[str, str]]] = [(b"ordinary", {})] * 100


@pytest.fixture
def failures() -> list[ProcessFailed]:
    return []


@pytest.fixture
def log(tmp_path: Path, failures: list[ProcessFailed]) -> Iterator[SearchedLog]:
    new_pool = partial(ProcessPool, hang_s=HANG_S, on_failure=failures.append)
    with (
        patch.object(process, "CHILD_MODULE", faulty_process.__name__),
        closing(
            SearchedLog(tmp_path, IndexLimits(step_bytes=1, min_records=1, parallel_steps=0), new_pool=new_pool)
        ) as log,
    ):
        log.indexing_pool._hang_s = PATIENCE_S
        log.term_pool._hang_s = PATIENCE_S
        yield log


def test_regular_expressions_are_compiled_only_in_search_processes(log: SearchedLog) -> None:
    log.add([(b"user=regex", {})], ids=["shop:regex"])
    match = Filter(query="user:/^reg/ @stream:/^sh/ @author:/.+/ reg?x", extract="(?P<a>.)")
    compile_regex.cache_clear()
    assert log.count(match, by=["a"])[0] == 1
    log.build()
    assert log.count(match, by=["a"])[0] == 1
    with pytest.raises(BadRequest, match="invalid regular expression"):
        log.count(Filter(query="user:/a(?=b)/"))
    assert compile_regex.cache_info().misses == 0  # this process plays the node


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("crash", "crashed with signal 11"),
        ("memory", "raised MemoryError"),
        pytest.param("hang", "stopped responding", marks=pytest.mark.slow),
    ],
)
def test_poison_record_fails_the_query_with_its_offset(log: SearchedLog, fault: str, reason: str) -> None:
    log.add([*ORDINARY, (f"poison {fault}".encode(), {}), *ORDINARY])
    with pytest.raises(BadRequest, match=f"offset 100 cannot be searched: a search process {reason}"):
        log.count(Filter(query="NOT other"))
    assert log.search(Filter(), range(100, 101)) == [100]
    assert log.search(Filter(query="NOT other"), range(101, 201)) == list(range(101, 201))


@pytest.mark.parametrize("processes", [0, 2])
def test_poison_record_neither_blocks_indexing_nor_is_skipped(
    log: SearchedLog, failures: list[ProcessFailed], processes: int
) -> None:
    log.add([*ORDINARY, (b"poison crash", {"host": "web"}), *ORDINARY])
    for _ in range(MAX_FAILURES + 1):
        with pytest.raises(ProcessFailed):
            log.build(processes=processes)
    log.build(processes=processes)
    assert (log.restart(), log.index.records) == ([], 201)
    assert log.search(Filter(query="host:web")) == [100]
    assert log.count(Filter(query="ordinary")) == (200, {(0,): 200})
    assert len(failures) == MAX_FAILURES + 1 + bool(processes)


def postings_of(log: SearchedLog) -> dict[tuple[int, str, str], list[object]]:
    """Return the offsets for each term in each split."""
    postings = {}
    for split in log.index.splits:
        searcher = tantivy.Index.open(split.path).searcher()
        for field in (WORDS, VALUES, MARKS):
            for term, count in searcher.terms_with_prefix(field, ""):
                query = tantivy.Query.term_query(SCHEMA, field, term, "basic")
                hits = searcher.search(query, count, order_by_field=OFFSET).hits
                postings[split.offsets.start, field, term] = [offset for offset, _ in hits]
    return postings


def test_four_term_processes_build_the_same_index(tmp_path: Path, failures: list[ProcessFailed]) -> None:
    new_pool = partial(ProcessPool, hang_s=PATIENCE_S, on_failure=failures.append)
    limits = IndexLimits(step_bytes=1, min_records=1, batch_records=400, split_records=700)
    results = []
    for processes in (0, 4):
        with closing(SearchedLog(tmp_path / str(processes), limits, new_pool=new_pool)) as log:
            log.add([(json_text(event).encode(), {}) for event in islice(mixed_events(), 1000)])
            log.build(processes=processes)
            assert (len(log.term_pool._idle), log.index.records, failures) == (processes, 1000, [])
            phrase = Filter(query='"Failed password" OR eventSource:ec2*')
            assert log.search(phrase, limit=7) == log.search(phrase, scan=True) != []
            results.append(([split._replace(path="") for split in log.index.splits], postings_of(log)))
    assert results[0] == results[1]


def test_writer_finishes_the_batch_if_term_processes_fail(log: SearchedLog) -> None:
    log.add(ORDINARY * 10)
    log.builder.extend(1000, processes=2)
    log.term_pool.close()
    log.build(processes=2)
    assert (log.index.records, log.search(Filter(query="ordinary"))) == (1000, list(range(1000)))


def test_split_that_crashes_a_lookup_is_scanned(log: SearchedLog, failures: list[ProcessFailed]) -> None:
    log.add(ORDINARY)
    log.build()
    expected = log.count(Filter(query="NOT other"))  # maps the files; the same query would reuse its plan
    for file in log.data_dir.glob("search/*/*.term"):
        # The mapping now raises SIGBUS, although the file looks unmodified, as after an I/O error.
        stat = file.stat()
        os.truncate(file, 0)
        file.unlink()
        file.write_bytes(bytes(stat.st_size))
        os.utime(file, ns=(stat.st_atime_ns, stat.st_mtime_ns))
    assert log.count(Filter(query="ordinary")) == expected
    assert (len(failures), log.index.suspects) == (1, set(log.index.splits))


def test_process_that_exits_while_the_pool_is_unused_is_reaped(failures: list[ProcessFailed]) -> None:
    with closing(ProcessPool(hang_s=PATIENCE_S, on_failure=failures.append)) as pool:
        pid = pool.run(os.getpid)
        os.kill(pid, signal.SIGKILL)
        eventually_true(lambda: not Path(f"/proc/{pid}").exists(), what="the zombie is gone")
        pool.stop_idle()
    assert ["was killed" in str(failure) for failure in failures] == [True]


def test_query_fails_clearly_if_no_process_can_start(log: SearchedLog) -> None:
    log.add(ORDINARY)
    with patch("subprocess.Popen", side_effect=BlockingIOError), pytest.raises(Unavailable, match="not be started"):
        log.search(Filter(query="ordinary"))


@pytest.mark.parametrize(("module", "name"), [(sys, "executable"), (process, "CHILD_MODULE"), (process, "__version__")])
def test_node_scans_by_itself_during_an_upgrade(
    log: SearchedLog, failures: list[ProcessFailed], module: object, name: str
) -> None:
    log.add(ORDINARY)
    log.build()
    with patch.object(module, name, "replaced"):
        assert log.count(Filter(query="ordinary")) == (100, {(0,): 100})
    assert "restart the node" in str(failures[0])
    assert not log.index.suspects


async def test_slow_query_delays_no_other_and_is_canceled_cooperatively(
    log: SearchedLog, failures: list[ProcessFailed], tmp_path: Path
) -> None:
    async def count(query: str) -> int:
        response = pb.CountResponse()
        question = parse_search(ReadRequest(0, "committed", 0, 0, Filter(query=query)))
        await log.answers.fill(response, question, range(2), Quota(1 << 30).share(query))
        return response.total

    started = tmp_path / "started"
    log.add([(b"ordinary", {}), (b"endless " + bytes(started), {})])
    with patch.object(log, "compute", lambda function, _: asyncio.to_thread(function)):
        slow = asyncio.create_task(count("endless"))
        await asyncio.to_thread(eventually_true, started.exists, what="the slow query is running")
        assert await count("ordinary") == 1
        slow.cancel()
        await asyncio.to_thread(eventually_true, lambda: len(log.query_pool._idle) == 2, what="its process is idle")
        assert await count("ordinary") == 1
    assert failures == []


# --- real nodes ---


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    settings = {
        "tuning": {"index_idle_s": 0.05, "search_hang_s": HANG_S, "search_failed_s": 3},
        "timeouts": {"scrub_interval": "1s"},
    }
    with running_cluster(tmp_path_factory.mktemp("processes"), nodes=1, settings=settings) as cluster:
        yield cluster


@pytest.fixture
def client(cluster: DevCluster) -> Iterator[Client]:
    with Client(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
        yield client


def post_and_index(client: Client, word: str) -> None:
    all_posted(client.post_many([word] * 200))
    assert client.count(word).total == 200
    wait_for_index(client)


def wait_for_index(client: Client) -> None:
    size = client.status().commit_size
    eventually_true(lambda: (client.status().indexed or 0) > size - 64, what="the index has caught up")


def running_processes() -> dict[int, int]:
    """Return the parent PID of each process, excluding zombies."""
    parents = {}
    for file in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            state, parent, *_ = (file / "stat").read_text().rpartition(")")[2].split()
            if state != "Z":
                parents[int(file.name)] = int(parent)
    return parents


def signal_children(cluster: DevCluster, number: signal.Signals) -> set[int]:
    children = {pid for pid, parent in running_processes().items() if parent == cluster.running()[cluster.master.name]}
    assert len(children) == 2  # one for queries and one for indexing
    for pid in children:
        os.kill(pid, number)
    return children


def problems_of(client: Client) -> list[str]:
    return [problem.reason for problem in client.status().problems]


def test_killed_processes_are_reported_and_replaced(cluster: DevCluster, client: Client) -> None:
    post_and_index(client, "before")
    signal_children(cluster, signal.SIGKILL)
    eventually_true(lambda: "search_failed" in problems_of(client), what="status reports the failure")
    post_and_index(client, "after")
    eventually_true(lambda: "search_failed" not in problems_of(client), what="the problem has ended")
    assert "search_failed" in events(cluster.master)


def test_scrub_rebuilds_a_corrupt_split(cluster: DevCluster, client: Client) -> None:
    post_and_index(client, "scrubbed")
    file = max(cluster.master.data_dir.glob("search/0*/*.idx"))  # the newest version of the split
    flip_bit(file, Random(1))
    eventually_true(lambda: "index_failed" in events(cluster.master), what="the corruption is logged")
    wait_for_index(client)
    assert (file.exists(), client.count("scrubbed").total) == (False, 200)


def test_hung_processes_are_replaced_and_exit_with_a_killed_node(cluster: DevCluster, client: Client) -> None:
    post_and_index(client, "hung")
    signal_children(cluster, signal.SIGSTOP)
    client.post("hung")
    assert client.count("hung").total == 201
    children = signal_children(cluster, signal.SIGSTOP)
    os.kill(cluster.running()[cluster.master.name], signal.SIGKILL)
    eventually_true(lambda: children.isdisjoint(running_processes()), what="the children have exited")
    cluster.kill()
    cluster.start(timeout_s=PATIENCE_S)
