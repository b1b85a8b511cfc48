"""How a node interpreted a search, merged over all of its responses."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from replicad.client.consistency import check_combinable
from replicad.query.filters import CLOCKS
from replicad.query.hints import REFUTABLE_CODES, Hint, HintCode, hint_json, hints_in
from replicad.text.human import count_text
from replicad.v1 import log_pb2 as pb

_UNDATED = HintCode.UNDATED.hint(
    "some records have no event time, so their arrival time was used; to find them, search for @undated:true"
)


@dataclass(frozen=True, slots=True)
class Explanation:
    """How a node interpreted the filters of a read or count.

    Attributes:
        query: All filters combined into one fully parenthesized query.
        clock: "arrival" or "event".
        fields: The payload and header fields that the request refers to.
        has_words: Whether the request includes a full-text condition.
        event_time_fields: The node's ``search.event_time`` setting.
        has_exact_values: Whether the query compares a field with a string or pattern.
        streams: The streams that the result is limited to, taken from the filter or otherwise from the token. Empty if
            the result covers all records.
        hints: Advice on what the result may be missing, with machine-readable codes and values.
        query_version: Identifies the node's rules for matching and field extraction.
        has_erasures: Whether the log has had any erasure, even outside the result's range and streams.
        undecided: The number of records so far that may match or belong in a row, but are too large to evaluate.
    """

    query: str
    clock: str
    fields: tuple[str, ...] = ()
    has_words: bool = False
    event_time_fields: tuple[str, ...] = ()
    has_exact_values: bool = False
    streams: tuple[str, ...] = ()
    hints: tuple[Hint, ...] = ()
    query_version: int = 0
    has_erasures: bool = False
    undecided: int = 0

    @property
    def notes(self) -> tuple[str, ...]:
        """The text of each hint. The wording may change between releases."""
        return tuple(hint.text for hint in self.hints)

    @property
    def unknown_fields(self) -> tuple[str, ...]:
        """The subset of ``fields`` not found in any recent record. These may be misspelled."""
        return tuple(hint.values.get("field", "") for hint in self.hints if hint.code == HintCode.UNKNOWN_FIELD)

    @property
    def has_undated(self) -> bool:
        """Whether the result depends on event times, and the arrival time was substituted for some records."""
        return any(hint.code == HintCode.UNDATED for hint in self.hints)


def explanation_of(message: pb.Explanation, earlier: Explanation | None = None) -> Explanation:
    """Decode a response's explanation and merge it with the one from ``earlier`` responses to the same search.

    Raises Unavailable if the responses cannot be combined.
    """
    explanation = earlier or _decode(message)
    check_combinable(
        message,
        streams=explanation.streams,
        query_version=explanation.query_version,
        event_time_fields=explanation.event_time_fields,
    )
    hints = _merge(explanation.hints, _hints_of(message))
    explanation = replace(explanation, hints=hints, has_erasures=explanation.has_erasures or message.has_erasures)
    return with_undecided(explanation, explanation.undecided + message.undecided)


def with_undecided(explanation: Explanation, count: int) -> Explanation:
    """Return the explanation with this total of undecided records, and a hint about them."""
    if count == explanation.undecided:
        return explanation
    others = [hint for hint in explanation.hints if hint.code != HintCode.UNDECIDED]
    return replace(explanation, hints=(_undecided_hint(count), *others), undecided=count)


def _undecided_hint(count: int) -> Hint:
    text = (
        f"the result may miss {count_text(count, 'undecided record')} in total, too large to evaluate; to list such"
        " records, add --include-undecided, or include_undecided in an API"
    )
    return HintCode.UNDECIDED.hint(text, count=count)


def _decode(message: pb.Explanation) -> Explanation:
    return Explanation(
        message.query,
        CLOCKS.get(message.clock, "arrival"),
        fields=tuple(message.fields),
        has_words=message.has_words,
        event_time_fields=tuple(message.event_time_fields),
        has_exact_values=message.has_exact_values,
        streams=tuple(message.streams),
        hints=tuple(_hints_of(message)),
        query_version=message.query_version,
    )


def _hints_of(message: pb.Explanation) -> list[Hint]:
    """Return a response's hints, including the two kinds that have their own fields on the wire."""
    undated = [_UNDATED] if message.has_undated else []
    return [*map(unknown_field_hint, message.unknown_fields), *hints_in(message), *undated]


def _merge(earlier: Sequence[Hint], later: Sequence[Hint]) -> tuple[Hint, ...]:
    """Combine the hints of two responses. For example, a field is no longer unknown once a response has found it."""
    confirmed = set(map(_subject_of, later))
    known = set(map(_subject_of, earlier))
    kept = [hint for hint in earlier if hint.code not in REFUTABLE_CODES or _subject_of(hint) in confirmed]
    added = [hint for hint in later if hint.code not in REFUTABLE_CODES and _subject_of(hint) not in known]
    return tuple(dict.fromkeys([*kept, *added]))


def _subject_of(hint: Hint) -> tuple[object, ...]:
    """Identify a hint, whatever its wording and however many records the node has checked for it."""
    return hint.code, *sorted(item for item in hint.values.items() if item[0] != "searched_records")


def unknown_field_hint(field: pb.UnknownField, *, which: str = "newest") -> Hint:
    text = f"field {field.name!r} has no value in the {which} {field.searched_records:,} records"
    # The similar names come from untrusted payloads, so use repr() to escape terminal control characters.
    similar = ", ".join(map(repr, field.similar))
    if field.is_object:
        examples = f", such as {similar}" if similar else ""
        text += f" because it is an object; specify a nested field{examples}"
    elif similar:
        text += f"; similar fields: {similar}"
    else:
        text += "; check the spelling and the streams, or use double quotes to search for text that contains a colon"
    return HintCode.UNKNOWN_FIELD.hint(text, field=field.name, searched_records=field.searched_records)


def replace_hints(explanation: Explanation, hints: Iterable[Hint]) -> Explanation:
    """Return a copy of the explanation with its ``hints`` replaced, skipping duplicates."""
    return replace(explanation, hints=tuple(dict.fromkeys(hints)))


def with_hints(explanation: Explanation, hints: Iterable[Hint]) -> Explanation:
    """Return a copy with these hints appended, skipping duplicates."""
    return replace_hints(explanation, [*explanation.hints, *hints])


def explanation_json(explanation: Explanation) -> dict[str, object]:
    """Convert a search explanation to the JSON format used by the CLI and the gateway."""
    return {
        "query": explanation.query,
        "clock": explanation.clock,
        "notes": list(explanation.notes),
        "hints": list(map(hint_json, explanation.hints)),
        "unknown_fields": list(explanation.unknown_fields),
        "has_undated": explanation.has_undated,
        "undecided": explanation.undecided,
        "streams": list(explanation.streams),
    }
