"""Record IDs for events that the gateway receives from sources (docs/internals/formats.md).

These IDs have the form ``NAME~HASH``, with a suffix such as ``.1`` for each part of a split event and ``~2`` after a
conflict. A sender knows only its own event ID, called the *key* here (unrelated to cryptographic keys). NAME depends
only on the key, so the ID index can look up records by key.

For example, the key ``order:7`` maps to the NAME ``order%3A7``, or to ``shop:order%3A7`` in the ``shop`` stream.
Readers look up the latter as ``shop:order:7``.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from urllib.parse import quote

from replicad.log.streams import ALL_STREAMS, Streams, id_in_stream, stream_of

KEY_CHARS = 96  # maximum length of the encoded key that precedes the hash
HASH_CHARS = 24
NAMED_IDS = 5  # maximum IDs listed in an error message, which must fit in gRPC metadata
STORED_AS = "a source event with this ID is stored as"

_IS_PLAIN = re.compile("[A-Za-z0-9/_.=@~-]*").fullmatch
# The "[^~]+" alternative is redundant, but avoids backtracking and so halves the match time for typical names.
_SOURCE_ID = re.compile(rf"(?P<name>[^~]+|.+)~[0-9a-f]{{{HASH_CHARS}}}(?:\.[0-9]+)?(?:~[0-9])?")
_ENCODED_SOURCE_ID = re.compile(_SOURCE_ID.pattern.encode())


def name_of(key: str, *, stream: str = "") -> str:
    """Encode a source's event ID (``key``) as the NAME part of a record ID.

    Colons are escaped so that the event ID cannot be mistaken for a stream prefix.
    """
    if stream:
        return id_in_stream(name_of(key.removeprefix(f"{stream}:")), stream=stream)
    key = key[:KEY_CHARS]
    return key if _IS_PLAIN(key) else quote(key, safe="/=@")[:KEY_CHARS]


def names_for(key: str, streams: Streams = ALL_STREAMS) -> list[str]:
    """Return the NAME prefixes under which a source's event ID (``key``) may be stored in ``streams``.

    If the event ID contains a colon, there can be two candidates. For example, ``order:7`` may be a complete event ID,
    or it may refer to event ``7`` in the ``order`` stream.
    """
    names = [name_of(key)]
    if stream := stream_of(key):
        names.append(name_of(key, stream=stream))
    return list(filter(streams.includes_id, names))


def is_cut(key: str) -> bool:
    """Return whether an event ID reaches the length limit when encoded.

    Such an ID may have been truncated, so a lookup could also match other events with the same prefix.
    """
    return len(name_of(key)) == KEY_CHARS


def has_key(record_id: str, *, key: str) -> bool:
    """Return whether ``record_id`` could have been derived from the source event ID ``key``."""
    parts = _SOURCE_ID.fullmatch(record_id)
    return parts is not None and parts["name"] in names_for(key)


def names_in(record_ids: Sequence[bytes]) -> dict[int, bytes]:
    """Extract NAME from each ID of the form ``NAME~HASH``. The result is keyed by index in ``record_ids``."""
    if b"~" not in b"".join(record_ids):  # fast path: no need to inspect each ID
        return {}
    matches = map(_ENCODED_SOURCE_ID.fullmatch, record_ids)
    return {index: parts["name"] for index, parts in enumerate(matches) if parts}


def stored_as_text(key: str, record_ids: Sequence[str], *, has_more: bool = False) -> str:
    """Build the error message for a lookup that used a source's event ID instead of the full record ID."""
    others = " and others" if has_more or len(record_ids) > NAMED_IDS else ""
    doubt = f"based on the first {KEY_CHARS} characters, " if is_cut(key) else ""
    return f"no record has this exact ID: {doubt}{STORED_AS} {', '.join(record_ids[:NAMED_IDS])}{others}"
