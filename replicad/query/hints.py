"""Search hints and their codes, which are documented in docs/reference/search.md."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # protobuf is slow to import, and offline commands do not need it
    from replicad.v1 import log_pb2 as pb


@dataclass(frozen=True, slots=True)
class Hint:
    """Advice that accompanies a search result.

    The codes and their values are listed in docs/reference/search.md.

    Attributes:
        code: A name such as "unknown_field". Later releases may add, change or remove codes.
        text: A human-readable message. Its wording may change between releases.
        values: Machine-readable details, such as the "field" of an "unknown_field" hint.
    """

    code: str
    text: str
    values: Mapping[str, str] = field(default_factory=dict, hash=False)


class HintCode(StrEnum):
    # Sent by nodes.
    ARRAY_ELEMENTS = "array_elements"
    ASSUMED_YEAR = "assumed_year"
    EMPTY_STREAM = "empty_stream"
    FIELD_IN_ENVELOPE = "field_in_envelope"
    LITERAL_OPERATOR = "literal_operator"
    MAYBE_VALUE_IN_TEXT = "maybe_value_in_text"
    OUTSIDE_STREAMS = "outside_streams"
    QUOTED_VALUE = "quoted_value"
    REPEATED_MESSAGES = "repeated_messages"
    SHIPPER_TIME = "shipper_time"
    UNREADABLE_VALUES = "unreadable_values"
    VALUE_IN_TEXT = "value_in_text"
    WRONG_TYPE = "wrong_type"

    # Added by the client library.
    EMPTY_TIME_RANGE = "empty_time_range"
    EMPTY_PERIODS = "empty_periods"
    ERASED = "erased"
    EXACT_VALUES = "exact_values"
    ID_WITHOUT_STREAM = "id_without_stream"
    MAYBE_ERASED = "maybe_erased"
    MAYBE_UNSEARCHABLE = "maybe_unsearchable"
    LOOK_BACK = "look_back"
    NOT_NUMBERS = "not_numbers"
    OTHER_CLOCK = "other_clock"
    RECORDS_DELETED = "records_deleted"
    STALE = "stale"
    UNDATED = "undated"
    UNDECIDED = "undecided"
    UNKNOWN_FIELD = "unknown_field"
    UNSEARCHABLE = "unsearchable"
    WHOLE_WORDS = "whole_words"

    # Added by the CLI, and to evidence files.
    STREAM_LIMIT = "stream_limit"
    ARCHIVE_ENDS = "archive_ends"

    def hint(self, text: str, **values: str | int) -> Hint:
        """Create a hint with this code."""
        return Hint(self.value, text, {name: str(value) for name, value in values.items()})


#: These say that something was not found, so they apply to a result only if all of its responses agree.
REFUTABLE_CODES = (HintCode.EMPTY_STREAM, HintCode.UNKNOWN_FIELD, HintCode.WRONG_TYPE)


def hints_in(message: pb.Explanation) -> list[Hint]:
    """Return the search hints in a node's response."""
    return [Hint(hint.code, hint.text, dict(sorted(hint.values.items()))) for hint in message.hints]


def hint_json(hint: Hint) -> dict[str, object]:
    return {"code": hint.code, "text": hint.text, "values": dict(hint.values)}
