"""Convert a JSON object to fields, which are named by their dot-separated paths.

Array indexes are not part of a path, so a field can have several values. All values are strings: numbers and booleans
keep their source text, and ``null`` is treated as absent.

If you change these rules, also update gateway/static/payload-fields.js, which the web UI uses to check the values.
"""

from __future__ import annotations

import json
import re
from codecs import BOM_UTF8
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from replicad.query.formats.parsed import (
    MAX_FIELDS,
    MAX_NAME_CHARS,
    MAX_PARSED_BYTES,
    Fields,
    ObjectArray,
    Parsed,
    values_from,
)
from replicad.query.scanning import end_step

JSON = "json"

#: Maximum nesting depth. Python's own limit depends on the call stack, so the index and a scan could disagree.
MAX_DEPTH = 100
#: Maximum number of objects and arrays. A payload could hold half a million, which would occupy the parser and the
#: garbage collector long enough to delay heartbeats.
MAX_CONTAINERS = 1 << 16
#: Nested names repeat their prefix, so a small payload could expand to gigabytes. This bounds those of a wide record,
#: and is more than a payload below OVERSIZED_BYTES can reach.
MAX_WIDE_NAMES_CHARS = 8 << 20
#: Objects with more keys are processed last, so that user-defined labels cannot crowd out the event's other fields.
WIDE_OBJECT_KEYS = 128

_BOOLEANS = {True: "true", False: "false"}
#: Prefixes that loggers add to an object: whitespace, byte order marks, the RFC 7464 separator and the CEE cookie.
_BEFORE_OBJECT = re.compile(rb"(?>(?:[\s\x1e]+|%b|@cee:){0,8})(?=\{)" % BOM_UTF8)
_OBJECT_START = re.compile(r'\{\s*+"')  # unlike text in braces
_INNER_OBJECT = re.compile(rb'\{\s*+"[^"{]*+"\s*+:')
#: journalctl encodes values that contain control characters, such as color codes, as byte arrays. Treat them as text.
_JOURNAL_BYTES = re.compile(r'"([A-Z0-9_]++)": ?\[\s*+[0-9]')
_BYTES = {str(byte): byte for byte in range(256)}  # int() would also accept true, "1_0" and non-ASCII digits
_UTF_16_STARTS = (b"\xff\xfe", b"\xfe\xff", b"{\0", b"\0{", b"[\0", b"\0[")
_SURROGATE = re.compile("[\ud800-\udfff]")
# Decode objects as tuples of pairs to preserve duplicate keys, and keep the source text of numbers.
_JSON = json.JSONDecoder(object_pairs_hook=tuple, parse_int=str, parse_float=str, parse_constant=str, strict=False)


def parse_json(payload: bytes) -> Parsed | None:
    """Return the object's fields, or None if the payload does not start like a JSON object."""
    start = _BEFORE_OBJECT.match(payload, 0, MAX_PARSED_BYTES)
    if start is None:
        return None
    if len(payload) > MAX_PARSED_BYTES:
        return Parsed(JSON).mark_cut()
    if len(payload) > MAX_CONTAINERS and _count_containers(payload) > MAX_CONTAINERS:
        return Parsed(JSON).mark_cut()
    # Loggers copy invalid UTF-8 into their JSON, which must not make the other fields unsearchable.
    text = payload[start.end() :].decode(errors="replace")
    walk = _Walk(may_have_surrogates="\\" in text and ("\\ud" in text or "\\uD" in text))
    has_message = True
    try:
        members = _JSON.decode(text)
        if '"__CURSOR":' in text:
            has_message = ("MESSAGE", None) not in members  # without --all, journalctl omits long values
            binary_keys = set(_JOURNAL_BYTES.findall(text))
            members = [(key, _journal_text(value) if key in binary_keys else value) for key, value in members]
        walk.add_object(members)
    except (ValueError, RecursionError):
        return Parsed(JSON, is_complete=False, is_cut=_OBJECT_START.match(text) is not None)
    parsed = Parsed(JSON, keys=walk.fields(), arrays=walk.arrays, is_complete=has_message)
    return parsed if walk.chars_left >= 0 else parsed.mark_cut()


def element_fields(arrays: list[ObjectArray]) -> Iterator[Fields]:
    """Yield the fields of each element of these arrays. If they are nested, a value belongs to the innermost one."""
    identities = {id(array.items) for array in arrays}
    for path, items in arrays:
        for item in items:
            end_step()
            walk = _Walk(may_have_surrogates=True, skipped_arrays=identities)
            walk.add_object([(path, item)])
            yield walk.fields()


def has_other_json(payload: bytes) -> bool:
    """Return whether the payload appears to contain JSON whose fields cannot be extracted.

    This detects objects that are inside an array, embedded in text or encoded as UTF-16.
    """
    return payload.startswith(_UTF_16_STARTS) or _INNER_OBJECT.search(payload, 0, MAX_PARSED_BYTES) is not None


def _journal_text(value: Any) -> Any:
    """Decode a journalctl byte array to text. Any other value is returned unchanged."""
    if isinstance(value, list):
        with suppress(TypeError, KeyError):
            text = bytes(_BYTES[item] for item in value).decode(errors="replace")
            # journalctl always writes plain text as a string.
            if not (text.isascii() and text.isprintable()):
                return text
    return value


def _count_containers(payload: bytes) -> int:
    """Return the number of objects and arrays in JSON, without parsing it."""
    # Ignore brackets inside strings. Otherwise anyone who controls a string could make the event's fields unsearchable.
    without_escaped_quotes = payload.replace(b"\\\\", b"").replace(b'\\"', b"")
    outside_of_strings = without_escaped_quotes.decode("latin-1").split('"')[::2]
    structure = "".join(outside_of_strings)
    return structure.count("{") + structure.count("[")


class _Walk:
    """Collects the fields of parsed JSON."""

    __slots__ = (
        "_first",
        "_further",
        "_may_have_surrogates",
        "_skipped_arrays",
        "_wide_objects",
        "arrays",
        "chars_left",
    )

    def __init__(self, *, may_have_surrogates: bool, skipped_arrays: Container[int] = ()) -> None:
        self._skipped_arrays = skipped_arrays  # by id()
        self._may_have_surrogates = may_have_surrogates
        self._first: Fields = {}  # most fields have a single value and do not need a list
        self._further: dict[str, list[str]] = {}
        self._wide_objects: list[Callable[[], None]] = []  # deferred _add_members calls
        self.arrays: list[ObjectArray] = []
        self.chars_left = MAX_WIDE_NAMES_CHARS  # negative once a field has been omitted

    def add_object(self, members: Iterable[tuple[str, Any]]) -> None:
        """Add the top-level object. Raises RecursionError."""
        self._add_members(members, prefix="", depth=1)
        while self._wide_objects:
            waiting = self._wide_objects
            self._wide_objects = []
            for add in waiting:
                add()

    def _add_members(self, members: Iterable[tuple[str, Any]], *, prefix: str, depth: int) -> None:
        """Add a JSON object's members as fields. Raises RecursionError if the nesting exceeds MAX_DEPTH."""
        if depth > MAX_DEPTH:
            raise RecursionError
        if self._may_have_surrogates:
            members = [(_without_surrogates(key), _without_surrogates(value)) for key, value in members]
        first = self._first
        has_long_prefix = len(prefix) > MAX_NAME_CHARS
        for key, value in members:
            if has_long_prefix and not self._charge(len(prefix)):
                return
            name = prefix + key
            kind = type(value)
            if kind is str or kind is bool:
                text = value if kind is str else _BOOLEANS[value]
                if name in first:
                    self._further.setdefault(name, []).append(text)
                elif len(first) < MAX_FIELDS or self._charge(len(name)):
                    first[name] = (text,)
            elif value:
                if kind is tuple and len(value) > WIDE_OBJECT_KEYS:
                    self._wide_objects.append(partial(self._add_members, value, prefix=f"{name}.", depth=depth + 1))
                elif kind is tuple:
                    self._add_members(value, prefix=f"{name}.", depth=depth + 1)
                elif id(value) not in self._skipped_arrays:
                    if len(value) > 1 and not {tuple, list}.isdisjoint(map(type, value)):
                        self.arrays.append(ObjectArray(name, value))
                    self._add_members((("", item) for item in value), prefix=name, depth=depth + 1)

    def _charge(self, chars: int) -> bool:
        self.chars_left -= chars
        return self.chars_left >= 0

    def fields(self) -> Fields:
        fields = self._first
        for name, further in self._further.items():
            fields[name] = values_from([*fields[name], *further])
        return fields


def _without_surrogates(value: Any) -> Any:
    """Replace lone surrogates, which JSON allows but which cannot be encoded in a UTF-8 response."""
    return _SURROGATE.sub("\N{REPLACEMENT CHARACTER}", value) if isinstance(value, str) else value
