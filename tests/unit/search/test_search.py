"""Tests for the search index: its terms, its files, and handling of files that are corrupt or belong to another log."""

from __future__ import annotations

import asyncio
import json
import math
import os
import random
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest
from tantivy import Index

from replicad.errors import BadRequest, CorruptionError, OffsetExpired, Unavailable
from replicad.limits.quota import Quota
from replicad.log.base import RetentionRecord
from replicad.query.compiler import condition_of
from replicad.query.filters import Filter
from replicad.query.words import check_texts, words_in
from replicad.search.engine import lookup
from replicad.search.engine.execution import SearchLimits
from replicad.search.engine.prefilter import BlockBytes, prefilter_of
from replicad.search.index.documents import WORDS
from replicad.search.index.splits import BrokenSplit, IndexLimits, disk_bytes
from replicad.search.process.pool import ProcessPool
from replicad.search.request import parse_search
from replicad.server.services.retention.expiry import base_for
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest
from tests.support.searching import SearchedLog, examined_offsets, flip_bit
from tests.support.waiting import PATIENCE_S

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
    """Two full splits, and a third that can still grow."""
    with closing(SearchedLog(tmp_path / "data", IndexLimits(split_records=384))) as made:
        yield fill(made)


def files_of(log: SearchedLog) -> list[Path]:
    return sorted((log.data_dir / "search").iterdir())


def candidates(log: SearchedLog, match: Filter) -> list[int]:
    """Return the offsets of the records that a search examines."""
    log.search(match)  # the first search also checks whether the fields exist
    with examined_offsets() as offsets:
        log.search(match)
    return sorted(set(offsets))


async def one_call(log: SearchedLog, page: pb.ListResponse, match: Filter) -> range:
    question = parse_search(ReadRequest(0, "committed", 1000, 0, match))
    return await log.answers.fill(page, question, range(len(log.records)), Quota(1 << 30).share("reader"))


@pytest.mark.parametrize("text", ["", "*", '"()"', "a " * 33, "a" * 1025, ["a"] * 17])
def test_text_without_words_or_with_too_many_is_rejected(text: str | list[str]) -> None:
    with pytest.raises(BadRequest, match=r"text.*; (specify|use|include) "):
        check_texts(Filter.of(text=text).texts)


@pytest.mark.extended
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


def test_index_finds_exactly_the_matches_of_each_condition(log: SearchedLog) -> None:
    assert log.index.records == 1000
    assert candidates(log, Filter(headers={"n": "500"})) == [500]
    assert candidates(log, Filter(author="nobody")) == []
    assert candidates(log, Filter(since_ms=400, until_ms=401)) == list(range(400, 500))
    for query, offsets in {
        "event none": [],
        "rar*": RARE_OFFSETS,
        "*ar*": RARE_OFFSETS,
        "NOT event": RARE_OFFSETS,
        '"event 500"': [500],
        "n:[500 TO 501]": [500, 501],
        "NOT n:*": [],
        "rare OR n:99*0": [*RARE_OFFSETS, 990],
    }.items():
        assert candidates(log, Filter(query=query)) == offsets, query


def test_crash_loses_only_the_uncommitted_batch(tmp_path: Path) -> None:
    with closing(SearchedLog(tmp_path, IndexLimits(step_bytes=1))) as log:
        fill(log).add([(b"rare", {})] * 200)
        assert 0 < log.builder.extend(1200) < 200
        assert log.index.draft.exists()
        assert (log.restart(), log.index.records, len(files_of(log))) == ([], 1000, 1)
        log.build()
        assert candidates(log, RARE) == [*RARE_OFFSETS, *range(1000, 1200)]


def test_startup_deletes_superseded_splits(log: SearchedLog) -> None:
    base = files_of(log)[-1]
    saved = shutil.copytree(base, log.data_dir / "saved")
    log.add([(b"rare", {})] * 64)
    log.build()
    current = files_of(log)
    saved.rename(base)
    assert (log.restart(), log.index.records, files_of(log)) == ([], 1064, current)


def test_unrelated_files_in_the_index_directory_are_never_deleted(log: SearchedLog) -> None:
    unrelated = [log.data_dir / "search" / name for name in ("2026.db", "draft", "lost+found")]
    for path in unrelated:
        path.mkdir()
    log.restart()
    log.index.evict(1 << 30)
    assert files_of(log) == unrelated


@pytest.mark.parametrize("pattern", ["split.json", "meta.json", "*.term", "*.idx", "*.pos", "*.fast"])
@pytest.mark.extended
def test_bit_flip_or_truncation_triggers_index_rebuild(log: SearchedLog, pattern: str) -> None:
    rng = random.Random(pattern)
    flipped, truncated = (next(split.glob(pattern)) for split in rng.sample(files_of(log), 2))
    flip_bit(flipped, rng)
    assert log.scrub() == [f"SHA-256 mismatch in {flipped.name}"]
    os.truncate(truncated, truncated.stat().st_size // 2)
    assert log.restart() == [f"SHA-256 mismatch in {truncated.name}"]
    assert log.search(RARE) == RARE_OFFSETS
    log.build()
    assert (log.index.records, candidates(log, RARE)) == (1000, RARE_OFFSETS)


@pytest.mark.parametrize("commits", [1, 9], ids=["extended", "merged"])
@pytest.mark.extended
def test_extending_a_corrupt_split_does_not_hide_the_corruption(tmp_path: Path, commits: int) -> None:
    with closing(SearchedLog(tmp_path)) as log:
        [file] = files_of(fill(log))[0].glob("*.fieldnorm")  # tantivy accepts any value here
        with file.open("r+b") as opened:
            opened.write(b"\x7f")
        with suppress(BrokenSplit):
            for _ in range(commits):
                log.add([(b"more", {})] * 64)
                log.build()
        assert bool(log.index.suspects) == (commits > 1)
        assert log.scrub() == [f"SHA-256 mismatch in {file.name}"]


def test_merged_segments_are_intact_and_keep_the_offset_order(tmp_path: Path) -> None:
    with closing(SearchedLog(tmp_path, IndexLimits(batch_records=100, min_records=1))) as log:
        [split] = files_of(fill(log))
        assert len(list(split.glob("*.term"))) < 10
        assert (log.restart(), log.index.records, log.search(RARE, limit=1)) == ([], 1000, RARE_OFFSETS)


def test_eviction_deletes_the_oldest_splits_first(log: SearchedLog) -> None:
    oldest, _, newest = files_of(log)
    log.index.evict(disk_bytes(oldest) + 1)
    assert (files_of(log), log.index.records, log.search(RARE)) == ([newest], 1000 - 768, RARE_OFFSETS)


def test_open_splits_are_bounded_and_closed_once_deleted(log: SearchedLog) -> None:
    def mapped_splits() -> int:
        mappings = Path("/proc/self/maps").read_text()
        return sum(split.name in mappings for split in splits)

    splits = files_of(log)
    with patch.object(lookup, "MAX_OPEN_SPLITS", 2):
        assert (log.search(RARE), mapped_splits()) == (RARE_OFFSETS, 2)
    log.index.evict(1 << 30)
    lookup.close_deleted_splits()
    assert mapped_splits() == 0


@pytest.mark.extended
def test_words_and_values_that_are_too_long_to_index_are_found(log: SearchedLog) -> None:
    value = "v" * 3000
    log.add([(b"start%bneedle" % (b"x" * 70_000), {}), (b"", {"n": value})])
    log.build()
    assert log.index.records == 1002
    for query, offset in {"start*": 1000, "*needle*": 1000, f"n:{value}": 1001, "n:vv*": 1001}.items():
        assert log.search(Filter(query=query)) == [offset]
        assert log.count(Filter(query=f"NOT {query}")) == (1001, {(0,): 1001})


@pytest.mark.extended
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

    new_pool = partial(ProcessPool, hang_s=PATIENCE_S, on_failure=print)
    with closing(SearchedLog(tmp_path, new_pool=new_pool)) as log:
        log.add([(b"a " * 499_995 + b". b", {}), *[(b"a " * 14_000 + b". b", {})] * 100])
        assert asyncio.run(longest_step_s(log)) < 0.5


@pytest.mark.parametrize("harm", [os.unlink, lambda file: os.truncate(file, 100)], ids=["deleted", "cut"])
@pytest.mark.extended
def test_a_file_that_fails_during_a_search_is_scanned_and_built_again(log: SearchedLog, harm: object) -> None:
    assert callable(harm)
    harm(next(files_of(log)[0].glob("*.term")))
    assert (log.search(RARE), log.index.suspects) == (RARE_OFFSETS, {log.index.splits[0]})
    assert (len(log.scrub()), log.index.records) == (1, 1000 - 384)
    log.build()
    assert (log.index.records, len(files_of(log)), candidates(log, RARE)) == (1000, 3, RARE_OFFSETS)


@pytest.mark.extended
def test_files_of_another_log_or_format_are_not_used(log: SearchedLog, tmp_path: Path) -> None:
    with closing(SearchedLog(tmp_path / "restored", log.index_limits)) as other:
        shutil.copytree(log.data_dir / "search", other.data_dir / "search")
        assert (other.restart(), files_of(other)) == ([], [])  # its log is shorter
        fill(other, b"other")
        shutil.rmtree(other.data_dir / "search")
        shutil.copytree(log.data_dir / "search", other.data_dir / "search")
        assert (other.restart(), other.index.records, other.search(Filter.of(text="other"))) == ([], 0, RARE_OFFSETS)
    assert (log.restart(words=False), log.index.records) == ([], 0)
    log.build()
    assert (len(candidates(log, RARE)), log.search(RARE)) == (1000, RARE_OFFSETS)


@pytest.mark.extended
def test_a_record_with_200000_different_words_is_found_by_each(tmp_path: Path) -> None:
    with closing(SearchedLog(tmp_path)) as log:
        log.add([(b"small", {}), (b" ".join(b"%x" % number for number in range(200_000)), {})])
        log.build()
        assert (log.index.records, [log.search(Filter.of(text=text)) for text in ("0", "30d3f")]) == (2, [[1], [1]])


@pytest.mark.extended
def test_one_call_does_a_bounded_amount_of_work(tmp_path: Path) -> None:
    def left_by_one_call(log: SearchedLog, match: Filter) -> int:
        return len(asyncio.run(one_call(log, pb.ListResponse(), match)))

    with closing(SearchedLog(tmp_path)) as log:
        for _ in range(60):
            log.add([(b"ab", {})] * 1000)
        assert 0 < left_by_one_call(log, Filter.of(text="a")) < 60_000  # all records pass the prefilter
        log.limits = SearchLimits(call_work=log.limits.call_work // 8)
        assert 0 < left_by_one_call(log, Filter.of(query="@author:nobody*")) < 60_000  # none does


@pytest.mark.parametrize(
    ("match", "passed"),
    [
        (Filter.of(text="RARE"), [307]),
        (Filter.of(text="event 299"), [299]),
        (Filter.of(headers={"n": "256"}), [256]),
        (Filter.of(id="id-319"), [319]),
        (Filter.of(query="rare OR @header.n:260"), [260, 307]),
        (Filter.of(query="@header.other:*"), []),
        (Filter.of(author="nobody"), []),
        (Filter(since_ms=300), list(range(300, 320))),
    ],
)
@pytest.mark.extended
def test_the_prefilter_rules_out_records_by_each_condition(log: SearchedLog, match: Filter, passed: list[int]) -> None:
    [block] = log.store.blocks([range(256, 320)], max_bytes=1)
    assert [256 + index for index in prefilter_of(condition_of(match))(BlockBytes(block), range(64))] == passed


def test_prefilter_requires_the_value_and_also_the_name_in_plain_json(tmp_path: Path) -> None:
    payloads = [b'{"user":"ANNA"}', b'{"user":"bo"}', b'{"other":"anna"}', b"anna", b'{"MESSAGE":"anna"}', b"text"]
    with closing(SearchedLog(tmp_path)) as log:
        log.add([(payload, {}) for payload in payloads])
        [block] = log.store.blocks([range(6)], max_bytes=1)
    assert prefilter_of(condition_of(Filter(query="user:Anna")))(BlockBytes(block), range(6)) == [0, 3, 4]


def test_a_header_that_no_record_can_have_matches_none(log: SearchedLog) -> None:
    assert log.search(Filter.of(headers={"": "x", "n": "7" * 5000}), scan=True) == []


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.extended
def test_the_candidates_of_a_look_up_are_read_together(log: SearchedLog, step: int) -> None:
    log.limits = SearchLimits(pause_s=math.inf)
    with patch.object(log.store, "blocks", wraps=log.store.blocks) as blocks:
        assert log.search(RARE, range(384)[::step]) == [7, 307][::step]
    assert blocks.call_count == 1


def test_large_records_are_indexed_and_found_newest_first(tmp_path: Path) -> None:
    with closing(SearchedLog(tmp_path)) as log:
        log.add([(b"large n%d" % offset + b"." * (offset * 500), {}) for offset in range(128)])
        log.build()
        for offset in range(0, 128, 9):
            assert candidates(log, Filter.of(text=f"n{offset}")) == [offset]
        assert log.search(Filter.of(text="large"), range(128)[::-1]) == list(range(128)[::-1])


@pytest.mark.parametrize(
    ("old", "new"), [(b"rare", b""), (b"\x01n\x00\x017", b"\x09n\x00\x017")], ids=["cut", "header"]
)
@pytest.mark.extended
def test_malformed_block_is_reported_as_corruption(log: SearchedLog, old: bytes, new: bytes) -> None:
    [block] = log.store.blocks([range(64)], max_bytes=1)
    with patch.object(log.store, "blocks", return_value=[replace(block, content=block.content.replace(old, new))]):
        with pytest.raises(Unavailable):
            log.search(Filter(), range(64))
        assert [fault.offset for fault in log.corruption_errors] == [0]
        log.index.remove(files_of(log)[0])
        with pytest.raises(CorruptionError):
            log.build()


def test_the_index_forgets_dropped_records_and_no_search_skips_them(log: SearchedLog) -> None:
    log.store.drop(base_for(log.store, RetentionRecord(500, 1, 0, b"")))
    log.index.delete_expired(partly=False)
    assert (len(files_of(log)), log.search(RARE, range(500, 1000))) == (2, [607, 907])
    log.index.delete_expired(partly=True)
    log.build()
    words = dict(Index.open(str(files_of(log)[0])).searcher().terms_with_prefix(WORDS, ""))
    assert min(int(word) for word in words if word.isdigit()) == 500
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


@pytest.mark.extended
def test_nested_fields_cannot_forge_a_builtin_field(log: SearchedLog) -> None:
    fields = ["@stream", "@arrays", "@assumed_year"]
    payload = json.dumps({field: {"a": 1} for field in fields}).encode()
    offsets = range(len(log.records), len(log.records) + 100)
    log.add([(payload, {f"{field}.b": "1" for field in fields})] * len(offsets))
    log.build()
    assert log.index.records > offsets.start
    for field in fields:
        for scan in (False, True):
            assert log.search(Filter(query=f"{field}:*"), offsets, scan=scan) == [], field
            assert log.search(Filter(query=f"{field}.a:*"), scan=scan) == list(offsets), field
