"""Decide whether individual records match. Searches of a node and of an archive both end up here."""

from __future__ import annotations

from collections.abc import Sequence

from replicad.errors import BadRequest
from replicad.log.source_ids import KEY_CHARS, has_key, is_cut
from replicad.log.streams import without_stream
from replicad.query.compiler import NOT_SYSTEM
from replicad.query.conditions import Condition, HasId, leaves_of, required_parts
from replicad.query.event import Event, time_fields_with
from replicad.query.extract import with_extracted
from replicad.query.record import RecordData


class Matcher:
    """Applies a condition and an ``extract`` expression, given the ``search.event_time`` setting.

    The matches that satisfy ``undecided`` are marked as such.
    """

    def __init__(
        self, condition: Condition, *, extract: str, event_time: Sequence[str], undecided: Condition | None = None
    ) -> None:
        self._undecided = undecided
        self._condition = condition
        self._extract = extract
        self._time_fields = time_fields_with(event_time)
        self._cut_keys = [leaf.id for leaf in leaves_of(condition) if isinstance(leaf, HasId) and is_cut(leaf.id)]

    def event_of(self, record: RecordData) -> Event:
        return Event(record, self._time_fields)

    def match(self, event: Event) -> Event | None:
        """Return the event with its extracted fields if it matches. Raises BadRequest."""
        if not self._condition.matches(event):
            return None
        for key in self._cut_keys:
            _check_whole_key(event.record, key)
        if self._undecided and self._undecided.matches(event):
            event.record = event.record._replace(undecided=True)
        return self.event_of(with_extracted(event, self._extract)) if self._extract else event


def exact_id_hides_keys(condition: Condition) -> bool:
    """Return whether a record with exactly the filter's ID hides those that have it as their key.

    Any writer can post a record with the exact ID. It must hide nothing if another condition could reject it.
    """
    return sum(part != NOT_SYSTEM for part in required_parts(condition)) == 1


def _check_whole_key(record: RecordData, key: str) -> None:
    """Raise BadRequest if the record may be a different event whose key has the same prefix.

    A record ID contains only a prefix of a long key. The record is accepted if its payload contains the entire key.
    """
    if record.id == key or not has_key(record.id, key=key):
        return
    sent_key = without_stream(key) if record.stream else key
    if is_cut(sent_key) and sent_key.encode() not in record.payload:
        raise BadRequest(
            f"record {record.id} may be another event, because its ID contains only the first {KEY_CHARS} characters"
            " of the sender's ID; also search for the end of the ID as text, or specify the record's own ID"
        )
