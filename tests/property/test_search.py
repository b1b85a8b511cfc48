"""Property tests that the index, a scan, the archive and a naive model return the same records and counts."""

from __future__ import annotations

import json
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from random import Random

from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from replicad.client.cursor import Range
from replicad.client.read.timeline import Timeline
from replicad.config.tuning import Tuning
from replicad.log.base import RetentionRecord
from replicad.log.block import Arrival, Block
from replicad.log.record import encode_headers
from replicad.log.source_ids import name_of
from replicad.log.streams import Streams
from replicad.query.compiler import condition_of
from replicad.query.conditions import Condition, HasField, HasText, HasValue
from replicad.query.event import Event
from replicad.query.filters import Filter
from replicad.query.text import pattern_test
from replicad.query.values import Equals
from replicad.query.words import words_in
from replicad.search.engine.execution import SearchLimits
from replicad.search.engine.prefilter import BlockBytes, prefilter_of
from replicad.search.index.splits import IndexLimits
from replicad.security.roles import ANONYMOUS
from replicad.server.services.retention.expiry import base_for
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest
from replicad.wire.records import block_records
from tests.support.query_model import (
    AUTHORS,
    FIELDS,
    ID_STARTS,
    TEXT_TESTS,
    TIMES_MS,
    KnownRecord,
    counts_of,
    quoted,
    random_query,
)
from tests.support.searching import SearchedLog, mention_hints
from tests.support.texts import words_of

QUERIES = 6  # for each log


@contextmanager
def new_log(index_limits: IndexLimits, limits: SearchLimits | None = None) -> Iterator[SearchedLog]:
    with tempfile.TemporaryDirectory() as directory, closing(SearchedLog(Path(directory), index_limits, limits)) as log:
        yield log


def small_limits(random: Random) -> IndexLimits:
    """Return limits that a few records reach."""
    return IndexLimits(
        split_records=random.randint(3, 40),
        split_bytes=random.choice([2000, 1 << 20]),
        batch_records=random.choice([5, 1000]),
        min_records=random.randint(1, 5),
        words_bytes=random.choice([60, 1 << 20]),
        step_bytes=random.choice([300, 1 << 20]),
        value_chars=random.choice([4, 256]),
    )


def fill(log: SearchedLog, random: Random) -> list[KnownRecord]:
    """Add random records, and leave any part of them indexed."""
    records: list[KnownRecord] = []
    id_starts = random.sample(list(ID_STARTS), random.randint(1, 4))
    for _ in range(random.randint(3, 10)):
        author = random.choice(AUTHORS)
        arrival_ms = random.choice(TIMES_MS)
        offsets = range(len(records), len(records) + random.randint(1, 7))
        batch = [
            KnownRecord(random, offset=offset, author=author, arrival_ms=arrival_ms, id_start=random.choice(id_starts))
            for offset in offsets
        ]
        ids = [record.id for record in batch]
        log.add([(record.payload, record.headers) for record in batch], author=author, time_ms=arrival_ms, ids=ids)
        records += batch
        steps: list[Callable[[], object]] = [
            log.build,
            log.build,
            log.build,
            lambda: log.builder.extend(len(log.records)),
            log.builder.abort,
        ]
        for step in random.choices(steps, k=random.randint(0, 2)):
            step()
    if log.index.splits and random.random() < 0.3:
        shutil.rmtree(random.choice(log.index.splits).path)
    return records


def random_options(random: Random, records: list[KnownRecord]) -> tuple[Filter, list[bool]]:
    """Return a filter without a query, and whether each record matches it."""
    match = Filter(clock=random.choice(["arrival", "event"]))
    since_ms, until_ms = sorted(random.sample(TIMES_MS, 2))
    if random.random() < 0.3:
        match = replace(match, since_ms=since_ms, until_ms=until_ms)
    if random.random() < 0.15:
        match = replace(match, author=random.choice(AUTHORS))
    if random.random() < 0.15:
        match = replace(match, headers=random.choice(records).headers)
    if random.random() < 0.15:
        match = replace(match, texts=(random.choice(["ANNA", "/etc/shadow"]),))
    if random.random() < 0.05:
        match = replace(match, id=random.choice(records).id)
    if random.random() < 0.5:
        patterns = [
            random.choice(record.patterns or ["t.*"]) for record in random.sample(records, random.randint(1, 3))
        ]
        match = replace(match, streams=Streams.of(patterns))
    return match, [
        match.since_ms <= record.times_ms[match.clock] < match.until_ms
        and match.author in {"", *record.values("@author")}
        and match.headers.items() <= record.headers.items()
        and all(record.texts & TEXT_TESTS[text] for text in match.texts)
        and match.id in {"", *record.values("@id")}
        and (not match.streams.patterns or not set(match.streams.patterns).isdisjoint(record.patterns))
        for record in records
    ]


def check_a_query(log: SearchedLog, records: list[KnownRecord], random: Random) -> None:
    options, meets_options = random_options(random, records)
    query = random_query(random, levels=random.randint(0, 3))
    match = replace(options, query=query.text)
    offsets = range(log.store.begin + random.randint(0, 3), len(records) - random.randint(0, 3))
    candidates = [offset for offset in offsets if meets_options[offset]]
    expected = [offset for offset in candidates if query.matches(records[offset])]

    # A stream-limited token uses different lookups, and may not name IDs or streams outside its own.
    is_allowed = not match.id and "@id" not in query.text and "@stream" not in query.text
    log.principal = replace(ANONYMOUS, streams=match.streams) if is_allowed and random.random() < 0.6 else ANONYMOUS
    step = random.choice([1, -1])
    limit = random.choice([1, 3, 1000])
    by = random.choices([*FIELDS, "@id", "@unparsed"], k=random.randint(0, 2))
    every_ms = random.choice([0, 0, 1000, 7000])
    rows = counts_of([records[offset] for offset in expected], by=by, every_ms=every_ms, clock=match.clock)
    if [field[:2] for field in by] == ["a.", "a."]:  # the model does not track array elements; see test_real_logs.py
        _, rows = log.count(match, offsets, by=by, every_ms=every_ms, scan=True)
    for scan in (False, True):
        assert log.search(match, offsets[::step], limit=limit, scan=scan) == expected[::step], (match, scan)
        assert log.count(match, offsets, by=by, every_ms=every_ms, scan=scan) == (len(expected), rows), (
            match,
            by,
            scan,
        )
        in_time = sorted(expected, key=lambda offset: (records[offset].times_ms["event"], offset))[::step]
        ordered = Range(offsets.start, filter=match, limit=limit, end=offsets.stop, newest_first=step < 0, scan=scan)
        assert log.timeline(Timeline(ordered)) == in_time[:limit], (match, scan)
    request = ReadRequest(offsets.start, "committed", limit, 0, match, before_offset=max(0, offsets.stop))
    archived, explanation = log.scan_like_the_archive(request)
    assert archived == expected, match
    hints = mention_hints(page.explanation for page in log.responses(pb.ListResponse, request, offsets[::step]))
    assert hints == mention_hints([explanation]), match
    others, _ = log.count(replace(match, query=f"NOT {query.text}"), offsets)
    assert len(expected) + others == len(candidates), match
    log.principal = ANONYMOUS


def check_a_stored_value(log: SearchedLog, records: list[KnownRecord], random: Random) -> None:
    """Count a stored value, and all values of its field. Random queries seldom hit one too long to index."""
    stored = [(field, value) for record in records for field in FIELDS for value in record.values(field)]
    field, value = random.choice(sorted(set(stored)))
    total, _ = log.count(Filter(query=f"{field}:={quoted(value)}"))
    assert total == sum(value in record.values(field) for record in records), (field, value)
    _, rows = log.count(Filter(), by=[field])
    assert rows == counts_of(records, by=[field], every_ms=0, clock="arrival"), field


# Each example asks many questions. A smaller seed is no simpler, so a failing one is not shrunk.
@settings(max_examples=settings().max_examples // 3, phases=[Phase.generate])
@given(seed=st.integers(min_value=0))
def test_the_index_and_a_scan_agree(seed: int) -> None:
    """Hypothesis draws only the seed: its own examples are so small that few queries would have a match."""
    random = Random(seed)
    limits = SearchLimits(
        step_work=0,
        call_work=random.choice([1, 5000, 1 << 20, 1 << 20]),
        pause_s=random.choice([0, 1]),
        lookup_records=random.choice([1, 3, 1000]),
        plan_budget=random.choice([0, 150, 1000, 1000]),
        limited_offsets=random.choice([7, 1000]),
        limited_s=random.choice([0, 60]),
        slow_split_s=0,
    )
    with new_log(small_limits(random), limits) as log:
        log.spare_cpus = random.choice([1, 3])
        log.tuning = Tuning(read_bytes=random.choice([1, 200, 1 << 20]))
        log.restart(words=random.random() < 0.8, fields=random.random() < 0.8)
        records = fill(log, random)
        for _ in range(QUERIES):
            check_a_query(log, records, random)
            check_a_stored_value(log, records, random)
        # A failing lookup falls back to a scan, which would hide a bug.
        assert not [split for split in log.index.suspects if Path(split.path).exists()]


@settings(max_examples=settings().max_examples // 10, phases=[Phase.generate])
@given(seed=st.integers(min_value=0))
def test_index_and_scan_agree_after_crashes_retention_and_restore(seed: int) -> None:
    random = Random(seed)
    limits = replace(small_limits(random), min_records=1)
    with new_log(limits) as log, new_log(limits) as restored:
        records = fill(log, random)
        batch = log.store.find_batch(random.randrange(len(records)))
        assert batch is not None
        if batch.first_offset:
            log.store.drop(base_for(log.store, RetentionRecord(batch.first_offset, 1, 0, b"")))
        for step in (log.restart, lambda: log.index.delete_expired(partly=random.random() < 0.5), log.build):
            step()
            check_a_query(log, records, random)

        # A restored log has different records at the same offsets, next to the previous log's index.
        restored_records = fill(restored, random)
        shutil.copytree(log.data_dir / "search", restored.data_dir / "search", dirs_exist_ok=True)
        for step in (restored.restart, restored.build):
            step()
            check_a_query(restored, restored_records, random)
        assert restored.index.records == len(restored_records)


# The model cannot tokenize these texts, so the following tests compare against the conditions directly. Conditions are
# derived from the records, because random ones would rarely match.
PIECES = ["anna", "Root", "7", "é", "\\u00e9", "\\n", "\\", " ", " ", "/", '"', "“", "§any", "AND", "*", "\0"]
PIECES += ["e\u0301", "\u0301", "\x1b[1m", "%", "#", "=", "-", ".", "删除", "10.1.2.3", "li@example.org"]
# Each of these gives a payload words that are not among its bytes. The Kelvin sign is normalized to the letter K.
DISGUISED = ["\\u0041nna", "\\\\u0061b", "\\u005cu0062c", "\\ud840\\udc00", "\u212aey", "e\u0301", "ROOT"]
DISGUISED += ["%41nna", "#011mira", "\\x41nna", " cmd=636174202F657463 ", "Straße"]

texts = st.lists(st.sampled_from([*PIECES, *DISGUISED]) | st.text(max_size=2), max_size=4).map("".join)
contents = st.tuples(texts.map(str.encode), st.binary(max_size=2), texts.map(str.encode)).map(b"".join)
objects = st.builds(json.dumps, st.dictionaries(st.just("a") | texts, texts, max_size=2), ensure_ascii=st.booleans())
payloads = contents | objects.map(str.encode) | contents.map(lambda content: b'{"a":"%b"}' % content)
header_keys = st.sampled_from(["a", "b", "replicad:encrypted"]) | st.text(min_size=1, max_size=2)
headers = st.dictionaries(header_keys, st.text(max_size=2), max_size=3)
keys = st.text("a:% é", min_size=1, max_size=3)
rows = st.tuples(keys, headers, payloads, st.sampled_from(["shop", "é"]), st.integers(0, 4))


def words_to_find(payload: bytes) -> tuple[str, ...]:
    return tuple(filter(words_in, words_of(payload).upper().decode().split()))


@settings(max_examples=settings().max_examples // 3)  # each one creates a store and an index
@given(st.lists(payloads, min_size=1, max_size=4))
@example([b'{"a":"%b"}' % text.encode() for text in DISGUISED])
@example([rb'{"a":"\u002541nn\u0061"}', rb'{"a":"x%20\u0062#011\u0063"}'])  # an escape that JSON has escaped in part
def test_the_index_finds_each_word_and_value_of_any_payload(log_payloads: list[bytes]) -> None:
    with new_log(IndexLimits(min_records=1)) as log:
        log.add([(payload, {}) for payload in log_payloads])
        log.build()
        events = list(map(Event, log.records))
        words = {word for payload in log_payloads for word in words_to_find(payload)}
        values = {value for event in events for value in event.values("a")}
        matches = [Filter(texts=(word,)) for word in sorted(words)]
        matches += [Filter(query=f"a:{quoted(value)}") for value in sorted(values)]
        for match in matches:
            expected = [event.record.offset for event in filter(condition_of(match).matches, events)]
            assert log.search(match) == expected, match


def conditions_for(event: Event, key: str) -> Iterator[Condition]:
    """Yield conditions that the event is likely to meet."""
    record = event.record
    words = words_to_find(record.payload)
    matches = [Filter(texts=(word,)) for word in words]
    matches += [Filter(texts=(" ".join(phrase),)) for phrase in pairwise(words)]
    matches += [Filter(headers={name: value}) for name, value in record.headers.items()]
    matches += [Filter(id=key), Filter(query="10.0.0.0/8 OR li@example.org OR a:*nn*")]
    matches.append(Filter(record.id, record.author, record.headers, record.time_ms, record.time_ms + 1, texts=words))
    yield from map(condition_of, matches)
    for word in words:
        yield HasText(pattern_test((word[:3], "")))
        yield HasText(pattern_test(("", word[-3:], "")))
    for field, values in event.fields.items():
        yield HasField(field.partition(".")[0])
        yield from (HasValue(field, Equals(value)) for value in values)


@given(st.lists(rows, min_size=1, max_size=6))
@example([("a", {}, payload.encode(), "shop", 0) for payload in DISGUISED])
def test_the_prefilter_passes_every_match(block_rows: list[tuple[str, dict[str, str], bytes, str, int]]) -> None:
    row_keys, row_headers, row_payloads, _, _ = zip(*block_rows, strict=True)
    ids = [key if key.isascii() and index % 2 else f"{name_of(key)}~{'0' * 24}" for index, key in enumerate(row_keys)]
    arrivals = [Arrival(2, 1, time_ms, author.encode()) for *_, author, time_ms in block_rows]
    block = Block(70, list(map(str.encode, ids)), list(map(encode_headers, row_headers)), row_payloads, arrivals, b"")
    block_bytes = BlockBytes(block.encode())
    events = list(map(Event, block_records(block, commit_size=0)))
    indexes = range(len(events))
    for key, event in zip(row_keys, events, strict=True):
        for condition in conditions_for(event, key):
            passed = list(prefilter_of(condition)(block_bytes, indexes))
            assert passed == sorted(set(passed))
            assert {index for index in indexes if condition.matches(events[index])} <= set(passed), condition
