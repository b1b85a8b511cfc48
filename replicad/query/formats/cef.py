"""Parse ArcSight's Common Event Format (CEF)."""

from __future__ import annotations

import re

from replicad.query.formats.parsed import Parsed, unique_fields

CEF = "cef"

_HEADER_NAMES = ("deviceVendor", "deviceProduct", "deviceVersion", "deviceEventClassId", "name", "severity")
_START = re.compile(r"CEF: ?[0-9]\|")  # rsyslog takes "CEF:" for a program name and adds a space
_HEADER = re.compile(_START.pattern + r"\|".join([r"((?>(?:[^|\\]++|\\.)*))"] * len(_HEADER_NAMES)) + r"(?:\||\Z)")
_KEY = re.compile(r"(?:\A| )([\w.\[\]-]{1,128}+)=", re.ASCII)  # values may contain spaces, but must escape "="
_ESCAPE = re.compile(r"\\([\\|=nr])")
_LINE_BREAKS = {"n": "\n", "r": "\r"}
_TIME_KEYS = ("rt", "end", "start")


def parse_cef(line: str) -> Parsed | None:
    """Return the header fields and extension keys, or None if the line is not CEF."""
    header = _HEADER.match(line)
    if header is None:
        return Parsed(CEF, is_complete=False) if _START.match(line) else None
    before_keys, *parts = _KEY.split(line[header.end() :].strip(" "))
    fields, is_complete = unique_fields(zip(parts[::2], map(_unescape, parts[1::2]), strict=True))
    parsed = Parsed(CEF, standard=fields, is_complete=is_complete and not before_keys)
    parsed.timestamp = next((fields[key][0] for key in _TIME_KEYS if key in fields), "")
    for name, value in zip(_HEADER_NAMES, header.groups(), strict=True):
        if name in fields:
            parsed.keys[name] = fields[name]  # an extension cannot replace a header field
        fields[name] = (_unescape(value),)
    return parsed


def _unescape(value: str) -> str:
    return _ESCAPE.sub(lambda escape: _LINE_BREAKS.get(escape[1], escape[1]), value)
