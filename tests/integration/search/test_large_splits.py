"""Compare the index with the query semantics on splits large enough to exercise tantivy's skip lists and unions."""

from __future__ import annotations

from collections import Counter
from contextlib import closing
from itertools import islice
from pathlib import Path
from random import Random

import pytest

from benchmarks.mixed_events import json_text, mixed_events
from replicad.query.compiler import condition_of
from replicad.query.event import Event
from replicad.query.filters import Filter
from tests.support.query_model import quoted, time_text
from tests.support.searching import SearchedLog
from tests.support.texts import words_of

EVENTS = 12_000  # tantivy evaluates unions in windows of 4,096 documents
LEAVES = 40
QUERIES = 400


def random_leaf(random: Random, event: Event) -> str:
    """Return a condition that is derived from the event, because an arbitrary one would rarely match anything."""
    field = random.choice([name for name in event.fields if name.replace(".", "").isalnum()])
    words = words_of(event.record.payload).decode().split()
    position = random.randrange(len(words) - 1)
    return random.choice(
        [
            f"{field}:{quoted(event.values(field)[0])}",
            f"{field}:*",
            f"{field}:*a*",
            quoted(words[position]),
            quoted(" ".join(words[position : position + 2])),
            f"*{words[position][:4]}*",
            f"10.0.0.0/{random.randint(8, 14)}",
            f"@event_time:<{time_text(event.time_ms('@event_time'))}",
        ]
    )


def random_query(random: Random, leaves: dict[str, set[int]], depth: int) -> tuple[str, set[int]]:
    """Combine the leaves, and return the query with the offsets that it matches."""
    if depth == 0 or random.random() < 0.2:
        return random.choice(list(leaves.items()))
    left, left_matches = random_query(random, leaves, depth - 1)
    right, right_matches = random_query(random, leaves, depth - 1)
    return random.choice(
        [
            (f"({left} AND {right})", left_matches & right_matches),
            (f"({left} OR ({right}))", left_matches | right_matches),
            (f"({left} AND NOT {right})", left_matches - right_matches),
            (f"(NOT {left})", set(range(EVENTS)) - left_matches),
        ]
    )


@pytest.mark.slow
def test_random_queries_on_realistic_events(tmp_path: Path) -> None:
    random = Random(1)
    source = mixed_events()
    with closing(SearchedLog(tmp_path)) as log:
        for _ in range(EVENTS // 500):
            log.add([(json_text(event).encode(), {}) for event in islice(source, 500)])
        log.build()
        events = list(map(Event, log.records))
        leaves = {}
        for sample in random.sample(events, LEAVES):
            leaf = random_leaf(random, sample)
            leaves[leaf] = {event.record.offset for event in filter(condition_of(Filter(query=leaf)).matches, events)}

        for _ in range(QUERIES):
            query, matches = random_query(random, leaves, depth=3)
            start = random.choice([0, random.randrange(EVENTS)])
            offsets = [offset for offset in sorted(matches) if offset >= start]
            rows = Counter((0, value) for offset in offsets for value in events[offset].values("eventName") or [None])
            assert log.count(Filter(query=query), range(start, EVENTS), by=["eventName"]) == (len(offsets), rows), query
            if len(offsets) < 500:
                assert log.search(Filter(query=query), range(start, EVENTS)[::-1]) == offsets[::-1], query
        assert not log.index.suspects
