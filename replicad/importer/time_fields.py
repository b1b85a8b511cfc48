"""Choose the field that dates a file's JSON events or rows."""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import pairwise, product
from typing import Any, NamedTuple

from replicad.importer.exports import pointer_to, values_in
from replicad.importer.listener import quoted
from replicad.importer.spelling import (
    HALF,
    ORDERS,
    Spelling,
    UnknownOrder,
    Unreadable,
    find_in_line,
    has_clock,
    looks_like_time,
)
from replicad.ingest.batch import text_at
from replicad.ingest.entry import canonical_json
from replicad.ingest.json_stream import Pointer, parse_pointer
from replicad.query.event import UNDATED, USUAL_TIME_FIELDS, Event
from replicad.query.formats.headers import ZONE_NAME
from replicad.query.times import NS_PER_S, is_date, lacks_zone, time_ns
from replicad.wire.records import Record

#: Two times of one event, such as when it happened and when it was received, may differ by this much.
TOLERANCE_S = 3600
ZONE_TOLERANCE_S = 15 * 3600  # if only one of them has a zone
DATE_TOLERANCE_S = 24 * 3600 + ZONE_TOLERANCE_S  # if one of them has no time of day

Document = Mapping[str, Any]

#: Names in lower case and without punctuation. The first can hardly mean anything but the time of the event, whereas
#: the second are also used for the things that an event is about.
_LIKELY_NAME = re.compile(r"(?:event|log|activity)?(?:time|timestamp|datetime|dateandtime)|ts|eventdate|timegenerated")
_POSSIBLE_NAME = re.compile(r"(?:created|creation|occurred|logged|recorded|activity|log)(?:at|on|date)?(?:time)?|date")
_TIME_NAME = re.compile(r"time|date|created|occurred|(?:\b|_)(?:at|ts)$", re.IGNORECASE)
_ZONE_NAMES = ("timezone", "tz", "utcoffset")
_HALF_NAMES = ("ampm", "meridiem", "meridian")
_DATE_PART_NAMES = ("year", "month", "day")
_UTC = re.compile(r"utc|gmt")
_ZONE_IN_NAME = re.compile(
    rf"(?: [ _(\[] | (?=UTC|GMT) ) ( {ZONE_NAME} | [+-]\d\d:?\d\d ) (?![^\W_])", re.IGNORECASE | re.VERBOSE
)
#: Numbers, and IPv4, IPv6 and MAC addresses, can look like a time by chance.
_LOOKALIKE = re.compile(r"\d+(?:\.\d+)?|\d+(?:\.\d+){3}(?:[:/]\d+)?|(?:[\da-f]*:){4,}.*|.*::.*", re.IGNORECASE)
_ONLY_CLOCK = re.compile(
    rf"\d\d?:\d\d[\d:.,]*(?:\s?{HALF.pattern})?(?: ?(?:Z|[A-Z]{{3,4}}|[+-][\d:]+))?", re.IGNORECASE
)
_PLACEHOLDERS = ("-", "n/a", "null", "none")


class TimeField(NamedTuple):
    """Where the events of a file have their time.

    Attributes:
        pointers: The timestamp, or its parts, such as the date and the time of day.
        zone: The field with the zone, or ().
        is_utc: The name or the format says that times without a zone are in UTC.
        is_known: The nodes date the events by this field, as long as they can read it.
        zone_in_name: As in "Time (PST)".
    """

    pointers: tuple[Pointer, ...]
    zone: Pointer = ()
    is_utc: bool = False
    is_known: bool = False
    zone_in_name: str = ""

    @property
    def name(self) -> str:
        return " and ".join(".".join(pointer) for pointer in self.pointers)

    def text_in(self, document: Document) -> str:
        """Return an event's timestamp, or "" if it has none."""
        texts = [text_at(document, pointer).strip() for pointer in self.pointers]
        return " ".join(text for text in texts if text.lower() not in _PLACEHOLDERS).strip()

    def zone_in(self, document: Document) -> str:
        if self.is_utc:
            return "UTC"
        zone = text_at(document, self.zone).strip() if self.zone else self.zone_in_name
        return "" if zone.lower() in _PLACEHOLDERS else zone


def event_of(payload: bytes, headers: Mapping[str, str]) -> Event:
    """Return what a node with the default search settings would extract from a record that arrives now."""
    return Event(Record(0, 0, time.time_ns() // 1_000_000, "", "", headers, payload, True, False))


def is_dated(document: Document) -> bool:
    """Return whether the import or the nodes would find a time in an event."""
    return bool(_candidates([document])) or "false" in event_of(canonical_json(document), {}).values(UNDATED)


def stated_field(names: Sequence[str], documents: Sequence[Document], *, has_zone: bool) -> TimeField | None:
    """Return the field that --time-field selects, or None if these events do not have it."""
    pointers = []
    for name in names:
        readings = [parse_pointer(name)] if name.startswith("/") else [(name,), tuple(name.split("."))]
        present = (pointer for pointer, document in product(readings, documents) if text_at(document, pointer))
        pointers.append(next(present, ()))
    return _complete(pointers, documents, has_zone=has_zone) if all(pointers) else None


def chosen_field(documents: Sequence[Document], *, has_zone: bool) -> TimeField | None:
    """Return the field that evidently dates these events, or None to leave them to the nodes.

    Args:
        documents: The first events of a file.
        has_zone: The user has specified the zone.

    Raises:
        Unreadable: Equally plausible fields disagree, or a field may be part of the time.
    """
    candidates = _candidates(documents)
    clocks = [name for name, value in candidates.items() if _ONLY_CLOCK.fullmatch(value)]
    dates = [name for name, value in candidates.items() if _is_only_date(value)]
    complete = [name for name in candidates if name not in clocks and name not in dates]
    if dates and clocks and not any(_rank(name) == 0 for name in complete):
        return _checked_half(_complete([(dates[0],), (clocks[0],)], documents, has_zone=has_zone), documents)
    names = complete or dates
    if not names:
        return None
    best = names[0]
    may_be_duration = _plain(best) == "time" and _LOOKALIKE.fullmatch(candidates[best])
    rivals = [*names, *dates] if may_be_duration else [name for name in names if _rank(name) == _rank(best)]
    for rival in rivals[1:]:
        _check_agreement(best, rival, documents)
    field = _checked_half(_complete([(best,)], documents, has_zone=has_zone), documents)
    usual = [name for name in USUAL_TIME_FIELDS if name in candidates]
    if usual:
        return field._replace(is_known=field == TimeField(((usual[0],),)))
    # The nodes also know nested fields, and the timestamps within a message.
    return None if "false" in event_of(canonical_json(documents[0]), {}).values(UNDATED) else field


def _complete(pointers: Sequence[Pointer], documents: Sequence[Document], *, has_zone: bool) -> TimeField:
    """Add where the zone and the half of the day come from."""
    field = TimeField(tuple(pointers))
    text = next(filter(None, map(field.text_in, documents)), "")
    if time_ns(text) is not None and not lacks_zone(text):
        return field
    names = dict.fromkeys(name for document in documents for name in document)
    halves = [(name,) for name in names if _plain(name) in _HALF_NAMES]
    if halves and not HALF.search(text):
        field = TimeField((*pointers, halves[0]))
    for pointer in pointers:
        if match := _ZONE_IN_NAME.search(pointer[-1]):
            return field._replace(zone_in_name=match[1])
    if any(_UTC.search(pointer[-1].lower()) for pointer in pointers):
        return field._replace(is_utc=True)
    zones = [(name,) for name in names if _plain(name) in _ZONE_NAMES]
    return field._replace(zone=zones[0]) if zones and not has_zone else field


def _checked_half(field: TimeField, documents: Sequence[Document]) -> TimeField:
    """Return the field. Raises Unreadable if the next one is always AM or PM, which may also be a role or a country."""
    names = [pointer[0] for pointer in field.pointers]
    following = dict(pairwise(documents[0])).get(names[-1])
    text = field.text_in(documents[0])
    is_complete = HALF.search(text) or (time_ns(text) is not None and not lacks_zone(text))
    if following and not is_complete and all(HALF.fullmatch(text_at(row, (following,))) for row in documents):
        value = quoted(text_at(documents[0], (following,)))
        remedy = f"if that is part of the time, use {_options([*names, following])}, or else {_options(names)}"
        raise Unreadable(f"{following} is {value}; {remedy}")
    return field


def _options(names: Sequence[str]) -> str:
    return " ".join(f"--time-field={shlex.quote(name)}" for name in names)


def _candidates(documents: Sequence[Document]) -> dict[str, str]:
    """Return the plausible fields with their first values, best first."""
    values: dict[str, str] = {}
    for document in documents:
        for name, value in document.items():
            if _rank(name) is not None and name not in values and isinstance(value, str) and looks_like_time(value):
                values[name] = value.strip()

    def precedence(name: str) -> tuple[int | None, int]:
        return _rank(name), USUAL_TIME_FIELDS.index(name) if name in USUAL_TIME_FIELDS else len(USUAL_TIME_FIELDS)

    return {name: values[name] for name in sorted(values, key=precedence)}


def _plain(name: str) -> str:
    return re.sub(r"[\W_]", "", name.lower())


@lru_cache(maxsize=1 << 15)
def _rank(name: str) -> int | None:
    plain = _UTC.sub("", _plain(_ZONE_IN_NAME.sub("", name)))
    if _LIKELY_NAME.fullmatch(plain) or name in USUAL_TIME_FIELDS[:2]:
        return 0
    return 1 if _POSSIBLE_NAME.fullmatch(plain) or name in USUAL_TIME_FIELDS else None


def _is_only_date(value: str) -> bool:
    return is_date(value) or (time_ns(value) is None and not has_clock(value))


def _check_agreement(name: str, rival: str, documents: Sequence[Document]) -> None:
    for document in documents:
        texts = [text_at(document, (key,)) for key in (name, rival)]
        if all(texts) and texts[0] != texts[1] and not any(_agree(texts, order) for order in ORDERS):
            options = " or ".join(f"--time-field={shlex.quote(key)}" for key in (name, rival))
            values = f"{name} is {quoted(texts[0])}, but {rival} is {quoted(texts[1])}"
            raise Unreadable(f"{values}; select the time of the event with {options}")


def _agree(texts: Sequence[str], order: str) -> bool:
    spelling = Spelling("", order=order, zone="", year=None)
    try:
        first, second = (text if time_ns(text) else spelling.read(text) for text in texts)
    except (Unreadable, UnknownOrder):
        return not all(map(looks_like_time, texts))
    tolerance_s = TOLERANCE_S if lacks_zone(first) == lacks_zone(second) else ZONE_TOLERANCE_S
    if any(map(_is_only_date, texts)) and not all(map(_is_only_date, texts)):
        tolerance_s = DATE_TOLERANCE_S
    return abs((time_ns(first) or 0) - (time_ns(second) or 0)) <= tolerance_s * NS_PER_S


def field_remedy(document: Document) -> str:
    """Return advice on how to date an event that has no plausible field, or "" if nothing in it looks like a time."""
    values = {
        pointer: value
        for pointer, value in values_in(document)
        if isinstance(value, str) and looks_like_time(value)
        if _TIME_NAME.search(pointer) or not _LOOKALIKE.fullmatch(value)
    }
    clocks = [pointer for pointer, value in values.items() if _ONLY_CLOCK.fullmatch(value)]
    others = [pointer for pointer in values if pointer not in clocks]
    if not others:
        names = [name for name in document if _rank(name) is not None or _plain(name) in _DATE_PART_NAMES]
        parts = {name: text for name in names if (text := text_at(document, (name,)))}
        return _parts_remedy(list(parts), " ".join(parts.values())) if parts else ""
    best = min(others, key=lambda pointer: (_is_only_date(values[pointer]), not _TIME_NAME.search(pointer)))
    pointers = [best, *clocks[:1]] if _is_only_date(values[best]) else [best]
    names = [name if pointer_to(name := pointer[1:]) == pointer else pointer for pointer in pointers]
    return f"if {quoted(' '.join(values[pointer] for pointer in pointers))} is the time, use {_options(names)}"


def _parts_remedy(names: Sequence[str], text: str) -> str:
    """Return advice for fields that are named like a time or its parts, although none of them contains a date."""
    name = names[0]
    if find_in_line(text.encode()):
        return f"if {quoted(text)} is the time, use {_options(names)}"
    if _ONLY_CLOCK.fullmatch(text):
        return f"{name} is {quoted(text)}, which has no date; add a date column"
    if re.fullmatch(r"[3-6]\d{4}(?:[.,]\d+)?", text):
        return f"{name} is {quoted(text)}, like a spreadsheet's day number; format the column as a date"
    return f"if {quoted(text)} is the time, describe it with {_options(names)} and --time-format"
