"""Parse logfmt and other lines of ``key=value`` pairs, such as those of Postfix and netfilter."""

from __future__ import annotations

import re
from itertools import islice

from replicad.query.escapes import decode_backslashes
from replicad.query.formats.parsed import IN_QUOTES, MAX_FIELDS, Parsed, fields_from, unique_fields

LOGFMT = "logfmt"

_KEY = r"(?:[^\W\d]|@)[\w.@/-]{0,127}+"
_KEY_START = re.compile(rf"(?<!\S){_KEY}=")
_PRIORITY = re.compile(r"\A<[0-9]{1,3}>")  # some appliances send pairs with no other syslog header
_PAIR = re.compile(
    rf"""
    (?P<key>{_KEY}) =
    (?> "(?P<double>{IN_QUOTES})" [,;]? | '(?P<single>[^']*+)' [,;]? (?!\S) | (?P<bare>[^\s"]*+) )
    (?: [ \t]++ | \Z )
    (?: (?<=,[ ]) \w++ (?: ,[ ] | \Z ) )?  # a flag in a comma-separated list, as in Dovecot's "lip=::1, TLS"
    """,
    re.VERBOSE,
)
#: A pair that is not preceded by a space, as in PostgreSQL's "user=mira,db=shop" or in "[user=mira db=shop]".
_ATTACHED_KEY = re.compile(rf"[,;|(\[{{]{_KEY}=")
_QUOTED_VALUE = re.compile(rf"""="{IN_QUOTES}"|='[^']*+'""")
_COMMENT = re.compile(r"\(.*\)")  # as in "status=sent (250 OK)"
_NETFILTER = re.compile(r"[^=]{0,256}(?=IN=\S*+ OUT=\S*+ )")
_NETFILTER_PAIR = re.compile(r"(?<!\S)([A-Z]{2,16})=(\S*+)")


def parse_logfmt(line: str) -> Parsed | None:
    """Return the pairs of a line that consists of them or ends with at least two, and otherwise None."""
    if line.startswith("<"):
        line = _PRIORITY.sub("", line, count=1)
    if "=" not in line:
        return None
    if rule_prefix := _NETFILTER.match(line):
        return _netfilter(line[rule_prefix.end() :])
    parsed = _spaced_pairs(line)
    if line.count("=") > 1 and _ATTACHED_KEY.search(line):
        if parsed is None:
            return Parsed(LOGFMT, is_complete=False)
        parsed.is_complete &= not _ATTACHED_KEY.search(_QUOTED_VALUE.sub("", line))  # harmless in a quoted value
    return parsed


def _spaced_pairs(line: str) -> Parsed | None:
    first_key = _KEY_START.search(line)
    if first_key is None:
        return None
    start = first_key.start()
    pairs = _pairs_until_end(line, start)
    if pairs is None:
        looks_like_logfmt = _KEY_START.search(line, first_key.end())
        return Parsed(LOGFMT, is_complete=False) if looks_like_logfmt else None
    if len(pairs) == 1 and (start > 0 or not pairs[0][1].strip("=")):  # prose, or Base64 with padding
        return None
    # Free text can include a client's input, which must not be able to imitate a login through fields like source.ip.
    if start > 0 and (line.count('"', 0, start) % 2 or any(key.startswith(("event.", "source.")) for key, _ in pairs)):
        return Parsed(LOGFMT, is_complete=False)
    fields, is_complete = unique_fields(pairs)
    return Parsed(LOGFMT, keys=fields, follows_prose=start > 0, is_complete=is_complete)


def _pairs_until_end(line: str, position: int) -> list[tuple[str, str]] | None:
    """Return the pairs from this position on, or None if other text makes it unclear where a value ends."""
    matches: list[re.Match[str]] = []
    while match := _PAIR.match(line, position):
        matches.append(match)
        position = match.end()
    if position < len(line) and not _COMMENT.fullmatch(line, position):
        return None
    # A comma or semicolon is a separator only if it is used throughout the line.
    endings = {match[0].rstrip()[-1] for match in matches[:-1]}
    separator = endings.pop() if endings in ({","}, {";"}) else ""
    return [(match["key"], _value(match, separator)) for match in matches]


def _value(pair: re.Match[str], separator: str) -> str:
    if pair["double"] is not None:
        return decode_backslashes(pair["double"])
    if pair["single"] is not None:
        return pair["single"]
    value = pair["bare"].removesuffix(separator)
    return value[1:-1] if value.startswith("<") and value.endswith(">") else value  # mail servers write to=<a@b>


def _netfilter(text: str) -> Parsed:
    """Parse a packet log. Keys such as LEN repeat for each protocol layer, and the outermost one is used."""
    outer_packet, _, _ = text.partition(" [")  # an ICMP error quotes another packet in brackets
    values: dict[str, str] = {}
    for pair in islice(_NETFILTER_PAIR.finditer(outer_packet), MAX_FIELDS):
        values.setdefault(pair[1], pair[2])
    return Parsed(LOGFMT, keys=fields_from(values))
