"""The events under test, their assignment to streams, and the expected query results."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from zlib import crc32

from benchmarks.mixed_events import BATCH_EVENTS, Event, event_batch, json_text, mixed_events
from benchmarks.search.queries import FIRST_RUNS, QUIET_STREAM, Answer, first_queries, history_queries, queries

ALL_STREAMS = "tenant.*"
FIRST_STREAM = "tenant.0"
QUIET_EVENTS = range(7, 100_000, 500)  # those of QUIET_STREAM, whose sender has long been retired


def variant_names(name: str) -> list[str]:
    """Return the keys of a query's first-run variants in ``Dataset.all_queries``."""
    return [f"{name}/{number}" for number in range(FIRST_RUNS)]


class Dataset:
    """A fixed sequence of events. Each system stores its copy in a subdirectory of ``directory``."""

    def __init__(self, parent: Path, *, size: int, streams: int = 1) -> None:
        self.size = size
        self.streams = streams
        middle_batch = size // 2 // BATCH_EVENTS
        sample = list(event_batch(middle_batch))
        self._rare_number = middle_batch * BATCH_EVENTS
        self.queries = queries(sample[0]["eventID"])
        self.all_queries = self.queries | history_queries(sample[0]["eventID"])
        for name, variants in first_queries([event["eventID"] for event in sample[1 : 1 + FIRST_RUNS]]).items():
            self.all_queries |= zip(variant_names(name), variants, strict=True)
        # The checksum prevents the reuse of data from a different version of the generator.
        self.directory = parent.resolve() / f"{size}x{streams}-{crc32(repr([sample, QUIET_EVENTS]).encode()):08x}"

    def events(self) -> Iterator[tuple[int, Event]]:
        return enumerate(islice(mixed_events(), self.size))

    def stream_of(self, number: int) -> str:
        """Assign events by hash, because round-robin would limit some streams to a single source."""
        if number == self._rare_number:  # every token must be able to find this event
            return FIRST_STREAM
        if number in QUIET_EVENTS:
            return QUIET_STREAM
        return f"tenant.{crc32(str(number).encode()) % self.streams}"

    def expected(self, streams: str = ALL_STREAMS) -> dict[str, Answer]:
        """Return the correct answer to each query, for either ALL_STREAMS or FIRST_STREAM."""
        definitions = [(name, query.text, query.kind, query.by, query.top) for name, query in self.all_queries.items()]
        file = self.directory / f"expected-{crc32(json.dumps(definitions).encode()):08x}.json"
        if not file.exists():
            file.write_text(json.dumps(self._evaluate()))
        return dict(json.loads(file.read_text())[streams])

    def _evaluate(self) -> dict[str, dict[str, Answer]]:
        counts = defaultdict[tuple[str, str], Counter[str]](Counter)
        for number, event in self.events():
            text = json_text(event).lower()
            stream = self.stream_of(number)
            for name, query in self.all_queries.items():
                if query.stream in (None, stream) and query.matches(event, text):
                    key = query.key_of(number, event)
                    counts[ALL_STREAMS, name][key] += 1
                    if stream == FIRST_STREAM:
                        counts[FIRST_STREAM, name][key] += 1
        return {
            streams: {name: query.answer_from(counts[streams, name]) for name, query in self.all_queries.items()}
            for streams in (ALL_STREAMS, FIRST_STREAM)
        }
