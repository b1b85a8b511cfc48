"""Tests for the search index: its terms, its files, and handling of files that are corrupt or belong to another log."""

from __future__ import annotations

import asyncio
import math
import os
import random
import shutil
import sqlite3
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from replicad.errors import BadRequest, CorruptionError, OffsetExpired, Unavailable
from replicad.log.base import RetentionRecord
from replicad.net.quota import Quota
from replicad.query.filters import condition_of
from replicad.query.words import check_texts, words_in
from replicad.services.retention.expiry import base_for
from replicad.services.search.answers import question_of
from replicad.services.search.blocks import IndexLimits
from replicad.services.search.prefilter import BlockBytes, sieve_of
from replicad.services.search.searching import SearchLimits
from replicad.v1 import log_pb2 as pb
from replicad.wire.filters import Filter
from replicad.wire.public import ReadRequest
from tests.support.searching import SearchedLog

RARE = Filter.of(text="rare")
RARE_OFFSETS = [7, 307, 607, 907]


def fill(log: SearchedLog, word: bytes = b"rare") -> SearchedLog:
    for first in range(0, 1000, 100):
        events = [(word if n in RARE_OFFSETS else b"event %d" % n, {"n": str(n)}) for n in range(first, first + 100)]
        log.add(events, time_ms=first)
    log.build()
    return log


@pytest.fixture
def log(tmp_path: Path) -> Iterator[SearchedLog]:
    """Two finished files, and an open one."""
    with closing(SearchedLog(tmp_path / "data", IndexLimits(file_records=384))) as made:
        yield fill(made)


def files_of(log: SearchedLog) -> list[Path]:
    return sorted((log.data_dir / "search").iterdir())


def candidates(log: SearchedLog, match: Filter, offsets: range | None = None) -> list[range]:
    """Return the records that a search would read."""
    look_up = log.index.look_up(condition_of(match))
    left = range(log.index.records) if offsets is None else offsets
    ranges = []
    while left:
        found, left = log.index.find(look_up, left, max_s=1)
        ranges += [part.offsets for part in found]
    return ranges


def candidate_count(log: SearchedLog, match: Filter) -> int:
    return sum(map(len, candidates(log, match)))


async def one_call(log: SearchedLog, page: pb.ListResponse, match: Filter) -> range:
    question = question_of(ReadRequest(0, "committed", 1000, 0, match))
    return await log.answers.fill(page, question, range(len(log.records)), Quota(1 << 30).share("reader"))


@pytest.mark.parametrize("text", ["", "*", '"()"', "a " * 33, "a" * 1025, ["a"] * 17])
def test_text_without_words_or_with_too_many_is_rejected(text: str | list[str]) -> None:
    with pytest.raises(BadRequest, match=r"text.*; (specify|use|include) "):
        check_texts(Filter.of(text=text).texts)


def test_searches_agree_with_grep_except_for_separators(tmp_path: Path) -> None:
    """grep takes "_" for a letter, and wants the same separators between words. So it gets lines without these."""
    rng = random.Random(1)
    shapes = [
        "Dec 10 06:{0}:46 web-{0} sshd[{1}]: Failed password for invalid user {2} from 192.0.2.{0} port {1} ssh2",
        "081109 2036{0} INFO dfs.DataNode$PacketResponder: Received block blk_-{1} of size {1} from /10.250.{0}.6",
        '192.0.2.{0} - {2} [10/Oct/2026:13:55:{0} +0000] "GET /order/{1}?a=b HTTP/1.1" 200 {0}',
    ]
    users = ["root", "Anna", "anna_b", "root2"]
    lines = [rng.choice(shapes).format(rng.randrange(60), rng.randrange(900), rng.choice(users)) for _ in range(3000)]

    def grep(text: str, given: list[str]) -> list[int]:
        ran = subprocess.run(
            ["grep", "-niwF", text], input="\n".join(given), capture_output=True, text=True, check=False
        )
        return [int(line.partition(":")[0]) - 1 for line in ran.stdout.splitlines()]

    with closing(SearchedLog(tmp_path)) as log:
        log.add([(line.encode(), {}) for line in lines])
        log.build()
        plain = [b" ".join(words_in(line)).decode() for line in lines]
        for text in ("root", "192.0.2.7", "failed password", "GET /order", "DataNode"):
            assert log.search(Filter.of(text=text)) == grep(text, lines) != []
        for text in ("anna", "blk", "user: root"):
            assert log.search(Filter.of(text=text)) == grep(text.replace(":", ""), plain) != grep(text, lines)


def test_each_condition_narrows_the_candidates(log: SearchedLog) -> None:
    assert log.index.records == 960  # the last block is not full
    assert candidate_count(log, RARE) == 4 * 64
    assert candidate_count(log, Filter(headers={"n": "500"})) == 64
    assert candidate_count(log, Filter(author="nobody")) == 0
    assert candidate_count(log, Filter(since_ms=400, until_ms=401)) == 128
    for query, blocks in {"event none": 0, "rar*": 4, "rare OR 500": 5, "n:900": 1, "rare NOT event": 4}.items():
        assert candidate_count(log, Filter(query=query)) == blocks * 64, query
    for query, blocks in {"n:[500 TO 501]": 1, "NOT n:*": 0, "rare OR n:50*0": 4}.items():  # by columns
        assert sum(map(len, candidates(log, Filter(query=query), range(768)))) == blocks * 64, query


def test_a_stop_keeps_all_files_and_a_crash_the_finished_ones(log: SearchedLog) -> None:
    crashed = shutil.copytree(log.data_dir / "search", log.data_dir / "crashed")
    log.index.close_open_file()
    assert (log.restart(), log.index.records) == ([], 960)
    log.add([(b"rare", {})] * 64)
    log.build()
    assert log.search(RARE)[:5] == [*RARE_OFFSETS, 1000]
    log.index.discard_open_file()
    shutil.rmtree(log.data_dir / "search")
    crashed.rename(log.data_dir / "search")
    assert (log.restart(), log.index.records, len(files_of(log))) == ([], 768, 2)


@pytest.mark.parametrize("seed", range(12))
def test_bit_flip_or_truncation_triggers_index_rebuild(log: SearchedLog, seed: int) -> None:
    log.index.close_open_file()
    rng = random.Random(seed)
    content = bytearray((file := rng.choice(files_of(log))).read_bytes())
    content[rng.randrange(len(content))] ^= 1 << rng.randrange(8)
    file.write_bytes(content if seed % 3 else content[: len(content) // 2])
    assert (log.restart(), log.search(RARE)) == (["SHA-256 mismatch"], RARE_OFFSETS)
    log.build()
    assert (log.index.records, log.search(RARE)) == (960, RARE_OFFSETS)


@pytest.mark.parametrize("more", [0, 200], ids=["stopped", "finished"])
def test_corruption_of_open_file_does_not_persist(log: SearchedLog, more: int) -> None:
    content = (file := files_of(log)[-1]).read_bytes()
    assert b"rare" in content
    with file.open("r+b") as changed:
        changed.write(content.replace(b"rare", b"rard"))
    log.add([(b"more", {})] * (1 + more))
    log.build()
    log.index.close_open_file()
    assert (log.restart(max_age_s=0), log.index.records) == ([], 768)
    log.build()
    assert log.search(RARE) == RARE_OFFSETS
    assert (log.restart(max_age_s=0), log.index.records) == ([], 1152 if more else 768)


def test_a_slow_filter_does_not_hold_the_event_loop(tmp_path: Path) -> None:
    async def longest_step_s(log: SearchedLog) -> float:
        texts, page, longest_s = ["a " * count + "b" for count in range(16, 32)], pb.ListResponse(), 0.0
        filling = asyncio.create_task(one_call(log, page, Filter.of(text=texts)))
        while not filling.done():
            began_s = time.thread_time()
            await asyncio.sleep(0)
            longest_s = max(longest_s, time.thread_time() - began_s)
        assert page.records
        return longest_s

    with closing(SearchedLog(tmp_path)) as log:
        log.add([(b"a " * 499_995 + b". b", {}), *[(b"a " * 14_000 + b". b", {})] * 100])
        assert asyncio.run(longest_step_s(log)) < 0.5


@pytest.mark.parametrize("harm", [os.unlink, lambda file: os.truncate(file, 100)], ids=["deleted", "cut"])
def test_a_file_that_fails_during_a_search_is_scanned_and_built_again(log: SearchedLog, harm: object) -> None:
    assert callable(harm)
    harm(files_of(log)[0])
    assert (log.search(RARE), log.index.records) == (RARE_OFFSETS, 960 - 384)
    log.build()
    assert (log.index.records, len(files_of(log)), log.search(RARE)) == (960, 3, RARE_OFFSETS)


def test_files_of_another_log_or_format_are_not_used(log: SearchedLog, tmp_path: Path) -> None:
    log.index.close_open_file()
    with closing(SearchedLog(tmp_path / "restored", log.index_limits)) as other:
        shutil.copytree(log.data_dir / "search", other.data_dir / "search")
        assert (other.restart(), files_of(other)) == ([], [])  # its log is shorter
        fill(other, b"other").index.discard_open_file()
        shutil.rmtree(other.data_dir / "search")
        shutil.copytree(log.data_dir / "search", other.data_dir / "search")
        assert (other.restart(), other.index.records, other.search(Filter.of(text="other"))) == ([], 0, RARE_OFFSETS)
    assert (log.restart(words=False), log.index.records) == ([], 0)
    log.build()
    assert (candidate_count(log, RARE), log.search(RARE)) == (960, RARE_OFFSETS)


def test_a_record_with_200000_different_words_is_found_by_each(tmp_path: Path) -> None:
    with closing(SearchedLog(tmp_path)) as log:
        log.add([(b"small", {}), (b" ".join(b"%x" % number for number in range(200_000)), {})])
        log.build()
        assert (log.index.records, [log.search(Filter.of(text=text)) for text in ("0", "30d3f")]) == (2, [[1], [1]])


def test_one_call_does_a_bounded_amount_of_work(tmp_path: Path) -> None:
    def left_by_one_call(log: SearchedLog, match: Filter) -> int:
        return len(asyncio.run(one_call(log, pb.ListResponse(), match)))

    with closing(SearchedLog(tmp_path)) as log:
        for _ in range(60):
            log.add([(b"ab", {})] * 1000)
        assert 0 < left_by_one_call(log, Filter.of(text="a")) < 60_000  # all records pass the prefilter
        log.limits = SearchLimits(call_work=log.limits.call_work // 8)
        assert 0 < left_by_one_call(log, Filter.of(author="nobody")) < 60_000  # none does


@pytest.mark.parametrize(
    ("match", "passed"),
    [
        (Filter.of(text="RARE"), [307]),
        (Filter.of(text="event 299"), [299]),
        (Filter.of(headers={"n": "256"}), [256]),
        (Filter.of(id="id-319"), [319]),
        (Filter.of(query="rare OR n:260"), [260, 307]),
        (Filter.of(query="other:*"), []),
        (Filter.of(author="nobody"), []),
        (Filter(since_ms=300), list(range(300, 320))),
    ],
)
def test_the_prefilter_rules_out_records_by_each_condition(log: SearchedLog, match: Filter, passed: list[int]) -> None:
    [block] = log.store.blocks([range(256, 320)], max_bytes=1)
    assert [256 + index for index in sieve_of(condition_of(match))(BlockBytes(block), range(64))] == passed


def test_a_header_that_no_record_can_have_matches_none(log: SearchedLog) -> None:
    assert log.search(Filter.of(headers={"": "x", "n": "7" * 5000}), scan=True) == []


@pytest.mark.parametrize("step", [1, -1])
def test_the_candidates_of_a_look_up_are_read_together(log: SearchedLog, step: int) -> None:
    log.limits = SearchLimits(pause_s=math.inf)
    with patch.object(log.store, "blocks", wraps=log.store.blocks) as blocks:
        assert log.search(RARE, range(384)[::step]) == [7, 307][::step]
    assert blocks.call_count == 1


def test_large_records_are_indexed_within_their_stored_blocks_and_found_newest_first(tmp_path: Path) -> None:
    with closing(SearchedLog(tmp_path)) as log:
        log.add([(b"large n%d" % offset + b"." * (offset * 500), {}) for offset in range(128)])
        log.build()
        first_alone = 33  # from here on, a record has 16 KiB
        for block in log.store.blocks([range(first_alone)], max_bytes=1 << 30):
            found = candidates(log, Filter.of(text=f"n{block.first_offset}"))
            assert found == [range(block.first_offset, min(block.end, first_alone))]
        for offset in range(first_alone, 128):
            assert candidates(log, Filter.of(text=f"n{offset}")) == [range(offset, offset + 1)]
        assert log.search(Filter.of(text="large"), range(128)[::-1]) == list(range(128)[::-1])


@pytest.mark.parametrize(
    ("old", "new"), [(b"rare", b""), (b"\x01n\x00\x017", b"\x09n\x00\x017")], ids=["cut", "header"]
)
def test_malformed_block_is_reported_as_corruption(log: SearchedLog, old: bytes, new: bytes) -> None:
    [block] = log.store.blocks([range(64)], max_bytes=1)
    with patch.object(log.store, "blocks", return_value=[replace(block, content=block.content.replace(old, new))]):
        with pytest.raises(Unavailable):
            log.search(Filter(), range(64))
        assert [fault.offset for fault in log.corruption_errors] == [0]
        files_of(log)[0].unlink()
        log.index.begin_check()
        with pytest.raises(CorruptionError):
            log.build()


def test_the_index_forgets_dropped_records_and_no_search_skips_them(log: SearchedLog) -> None:
    log.store.drop(base_for(log.store, RetentionRecord(500, 1, 0, b"")))
    log.build()
    assert (len(files_of(log)), log.search(RARE, range(500, 1000))) == (2, [607, 907])
    log.index.forget(partly=True)
    log.build()
    assert candidates(log, Filter(headers={"n": "450"}), range(500, 768)) == []
    with closing(sqlite3.connect(files_of(log)[0])) as file:
        assert file.execute("SELECT min(start) FROM blocks UNION SELECT min(start) FROM columns").fetchall() == [(500,)]
    assert (log.index.records > 900, log.search(RARE, range(500, 1000)[::-1])) == (True, [907, 607])
    for offsets in (range(499, 1000), range(499, 1000)[::-1]):
        with pytest.raises(OffsetExpired):
            log.search(RARE, offsets)


@pytest.mark.parametrize("key_records", [2, 100], ids=["too many for the index", "by the index"])
def test_an_id_finds_the_records_of_a_source_unless_one_has_it_exactly(tmp_path: Path, key_records: int) -> None:
    digest = "a" * 24
    matching = [f"ev-1~{digest}{suffix}" for suffix in ("~2", ".1", "", ".12~3")]
    others = [f"ev-10~{digest}", f"ev-1~b~{digest}", "ev-1~2"]
    match = Filter.of(id="ev-1")
    with closing(SearchedLog(tmp_path / "data", limits=SearchLimits(key_records=key_records))) as log:
        log.add([(b"", {})] * 7, ids=matching + others)
        assert log.search(match, limit=1) == [0, 1, 2, 3]
        assert log.search(match, range(7)[::-1]) == [3, 2, 1, 0]
        log.add([(b"", {})], ids=["ev-1"])
        assert log.search(match) == [7]
        assert log.search(match, range(7)) == []
        assert log.search(match, scan=True) == [0, 1, 2, 3, 7]
        assert log.search(Filter.of(query="@id:(ev-1 OR ev-10)")) == [0, 1, 2, 3, 4, 7]  # a query hides none


def test_a_stop_after_a_failed_write_does_not_keep_the_open_file(log: SearchedLog) -> None:
    """The file has a block without its terms then."""
    assert log.index._open is not None

    def deny_terms(action: int, table: str | None, *_: object) -> int:
        return sqlite3.SQLITE_DENY if (action, table) == (sqlite3.SQLITE_INSERT, "terms") else sqlite3.SQLITE_OK

    log.index._open.connection.set_authorizer(deny_terms)
    log.add([(b"rare", {})] * 100)
    with pytest.raises(sqlite3.DatabaseError):
        log.build()
    log.index.close_open_file()
    assert log.restart() == []
    assert log.index.records == 2 * 384
    assert log.search(RARE) == [*RARE_OFFSETS, *range(1000, 1100)]
