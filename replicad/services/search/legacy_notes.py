"""Render hints in the exact wording of release 0.5, for the gRPC field ``Explanation.notes``.

A 0.5 client discards a hint unless every response repeats it verbatim. If the wording differed, a read that failed over
between old and new nodes during a rolling upgrade would lose its hints. When 0.5 clients are no longer supported,
delete this module and send ``Hint.text`` instead.
"""

from __future__ import annotations

from replicad.log.streams import Streams
from replicad.query.terms import term_excerpt
from replicad.query.tokens import excerpt
from replicad.wire.hints import Hint, HintCode

_TYPES = {
    "number": ("a number", "for a time, write 2026-12-01 or 2026-12-01T09:30:00Z"),
    "time": ("a time", "count by the field to see its values"),
    "address": ("an address", "count by the field to see its values"),
}


def legacy_note(hint: Hint) -> str:
    values = hint.values
    match hint.code:
        case HintCode.EMPTY_STREAM:
            return f"the log has no committed record in the stream {values['stream']}; check its name"
        case HintCode.LITERAL_OPERATOR:
            return (
                f"{values['operator']!r} is not an operator here: the filters text, header, author and id take their"
                " values literally; for OR, NOT, wildcards and ranges, give a query"
            )
        case HintCode.OUTSIDE_STREAMS:
            streams = Streams.of(values["streams"].split(","))
            noun = "stream" if streams.only_name else "streams"
            return f"the filter may ask for other records, but the answer covers only the {noun} {streams}"
        case HintCode.QUOTED_VALUE:
            prefix = values["prefix"]
            unquoted = term_excerpt(prefix, values["unquoted"])
            escaped = term_excerpt(prefix, values["escaped"])
            return (
                f"a value in quotes is exact; write {unquoted} for the {values['kind']},"
                f" or {escaped} for this text without a note"
            )
        case HintCode.WRONG_TYPE:
            noun, remedy = _TYPES[values["type"]]
            return (
                f"the field {excerpt(values['field'])!r} is compared as {noun}, but is none in the newest records"
                f" that were checked; {remedy}"
            )
    return hint.text
