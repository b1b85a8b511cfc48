"""Where each rule continues.

The consumer's position applies to all rules except those that lag. These are in its note, so that one compare-and-set
changes both, as ``OFFSET:TAG,TAG OFFSET:TAG``. A tag is a hash of a rule's name, because a note is short. While
rules lag, the note also names the authors that have flooded the log, as ``!NAME``.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from hashlib import sha256
from urllib.parse import quote, unquote

from replicad.client import Consumer
from replicad.log.position import NOTE_CHARS

_ALL = "*"
_LAG = re.compile(r"(?<!\S)(\d{1,18}):(\S+)")


def _tag(rule: str) -> str:
    return sha256(rule.encode()).hexdigest()[:5]


def start_of(rule: str, consumer: Consumer) -> int:
    """Return the offset of the next record that a rule has to evaluate."""
    lags = [int(offset) for offset, tags in _LAG.findall(consumer.note) if {_tag(rule), _ALL} & set(tags.split(","))]
    return min([consumer.position, *lags])


def flooders_of(consumer: Consumer) -> list[str]:
    return [unquote(word[1:]) for word in consumer.note.split() if word.startswith("!")]


def note_of(lagging: Mapping[str, int], flooders: Iterable[str] = ()) -> str:
    """Encode where these rules continue. If they are too many, all rules go back, which only repeats work."""
    tags = defaultdict[int, list[str]](list)
    for rule, offset in sorted(lagging.items()):
        tags[offset].append(_tag(rule))
    note = " ".join(f"{offset}:{','.join(tags[offset])}" for offset in sorted(tags))
    if len(note) > NOTE_CHARS:
        note = f"{min(tags)}:{_ALL}"
    for author in sorted(flooders):
        longer = f"{note} !{quote(author, safe='')}"
        if lagging and len(longer) <= NOTE_CHARS:
            note = longer
    return note
