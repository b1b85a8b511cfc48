"""Parse the time zone and year that a sender states for its timestamps.

Zone rules come from the tzdata package rather than from the host, whose copy may be missing, may differ between nodes,
and may be updated after records were indexed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import timedelta, timezone, tzinfo
from functools import cache
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from zoneinfo import ZoneInfo

import tzdata

_UNKNOWN_ZONE = "*/*"
_ZONE_DATA = Path(tzdata.__file__).parent
_OFFSET = re.compile(r"([+-])(0\d|1[0-4])(?::?([0-5]\d))?", re.ASCII)
_YEAR = re.compile(r"19[7-9]\d|2\d{3}", re.ASCII)


@cache  # bounded, because errors are not cached
def parse_zone(text: str) -> tzinfo:
    """Parse an IANA zone name or a UTC offset. Raises ValueError."""
    if match := _OFFSET.fullmatch(text):
        sign, hours, minutes = match.groups("0")
        offset = timedelta(hours=int(hours), minutes=int(minutes))
        return timezone(-offset if sign == "-" else offset)
    if text not in _zone_names():
        raise ValueError(
            f"timezone {text[:32]!r} is unknown; use a name such as America/New_York or an offset such as -05:00"
        )
    return ZoneInfo.from_file(BytesIO(_rules(text)), key=text)


def zone_fingerprints(texts: Iterable[str]) -> dict[str, str]:
    """Map each zone name among ``texts`` to a digest of its rules. UTC and offsets never change, so they are omitted.

    A later tzdata may define a name that is unknown now. Because writers can invent any number of those, they share one
    entry, which changes with the list of names.
    """
    names = {text if text in _zone_names() else _UNKNOWN_ZONE for text in texts if "/" in text}
    return {name: sha256(_rules(name)).hexdigest()[:16] for name in names}


@cache
def _rules(name: str) -> bytes:
    if name == _UNKNOWN_ZONE:
        return " ".join(sorted(_zone_names())).encode()
    return (_ZONE_DATA / "zoneinfo" / name).read_bytes()


@cache
def _zone_names() -> frozenset[str]:
    # Legacy names such as EST are excluded, because they would silently ignore daylight saving time.
    names = (_ZONE_DATA / "zones").read_text().split()
    return frozenset(name for name in names if "/" in name or name == "UTC")


def parse_year(text: str) -> int:
    """Parse a four-digit year. Raises ValueError."""
    if not _YEAR.fullmatch(text):
        raise ValueError(f"year {text[:32]!r} is invalid; use a year from 1970 to 2999")
    return int(text)
