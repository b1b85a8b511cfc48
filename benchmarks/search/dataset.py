"""The events under test, their assignment to streams, and the expected query results."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from zlib import crc32

from benchmarks.mixed_events import BATCH_EVENTS, Event, event_batch, json_text, mixed_events
from benchmarks.search.queries import Answer, queries

ALL_STREAMS = "tenant.*"
FIRST_STREAM = "tenant.0"


class Dataset:
    """A fixed sequence of events. Each system stores its copy in a subdirectory of ``directory``."""

    def __init__(self, parent: Path, *, size: int, streams: int = 1) -> None:
        self.size = size
        self.streams = streams
        middle_batch = size // 2 // BATCH_EVENTS
        sample = list(event_batch(middle_batch))
        self._rare_number = middle_batch * BATCH_EVENTS
        self.queries = queries(sample[0]["eventID"])
        # The checksum prevents the reuse of data from a different version of the generator.
        self.directory = parent.resolve() / f"{size}x{streams}-{crc32(json.dumps(sample).encode()):08x}"

    def events(self) -> Iterator[tuple[int, Event]]:
        return enumerate(islice(mixed_events(), self.size))

    def stream_of(self, number: int) -> str:
        """Assign events by hash, because round-robin would limit some streams to a single source."""
        if number == self._rare_number:  # every token must be able to find this event
            return FIRST_STREAM
        return f"tenant.{crc32(str(number).encode()) % self.streams}"

    def expected(self, streams: str = ALL_STREAMS) -> dict[str, Answer]:
        """Return the correct answer to each query, for either ALL_STREAMS or FIRST_STREAM."""
        definitions = [(name, query.text, query.kind, query.by, query.top) for name, query in self.queries.items()]
        file = self.directory / f"expected-{crc32(json.dumps(definitions).encode()):08x}.json"
        if not file.exists():
            file.write_text(json.dumps(self._evaluate()))
        return dict(json.loads(file.read_text())[streams])

    def _evaluate(self) -> dict[str, dict[str, Answer]]:
        counts = defaultdict[tuple[str, str], Counter[str]](Counter)
        for number, event in self.events():
            text = json_text(event).lower()
            is_in_first = self.stream_of(number) == FIRST_STREAM
            for name, query in self.queries.items():
                if query.matches(event, text):
                    key = query.key_of(number, event)
                    counts[ALL_STREAMS, name][key] += 1
                    if is_in_first:
                        counts[FIRST_STREAM, name][key] += 1
        return {
            streams: {name: query.answer_from(counts[streams, name]) for name, query in self.queries.items()}
            for streams in (ALL_STREAMS, FIRST_STREAM)
        }
