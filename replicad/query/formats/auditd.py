"""Parse Linux audit records, as written by auditd, audisp-syslog, the kernel log and the journal."""

from __future__ import annotations

import re
from collections.abc import Iterator

from replicad.query.escapes import AUDIT_ENCODED_KEY
from replicad.query.formats.parsed import MAX_FIELDS, Fields, Parsed, fields_from, unique_fields

AUDITD = "auditd"
COMPUTED_FIELDS = ("event.id",)

_HEADER = re.compile(
    r"""
    (?: \[ [ \d.]++ \][ ] )? (?: audit:[ ] )?  # in the kernel log
    (?: node=(?P<node>\S++)[ ] )?
    type=(?P<type>\S++) [ ] (?:msg=)? audit\( (?P<id> (?P<time>\d++\.\d++) :\d++ ) \) :?
    """,
    re.ASCII | re.VERBOSE,
)
_ENRICHED = "\x1d"  # precedes the names that auditd has resolved, such as AUID="mira"
#: Forwarders escape that separator (rsyslog as #035), replace it with a space or drop it.
_ESCAPED_SEPARATOR = r"(?:\#035|\\035|\\x1[dD]|\^\])"
_PAIR = re.compile(
    rf"""
    (?: (?<![^ ("]) | {_ESCAPED_SEPARATOR} ) ( [A-Za-z][\w\[\]-]{{0,63}}+ ) =
    ( "[^"]*+" | (?> (?: [^ \#\\^]++ | (?!{_ESCAPED_SEPARATOR}[A-Z]) [^ ] )* ) )
    """,
    re.ASCII | re.VERBOSE,
)
#: The program's text can contain quotes, so it ends at the last one that is followed by resolved names or nothing.
_PROGRAM_TEXT = re.compile(rf"(.*)'{_ESCAPED_SEPARATOR}? *+((?:[A-Z]++=.*)?)")
_RECORD_TYPE = re.compile(r"(?:[A-Z][A-Z\d_]++|<audit-\d++>) ")
#: These values are quoted, or hex-encoded if they contain a space, a quote or an unusual byte.
_ENCODED_KEY = re.compile(AUDIT_ENCODED_KEY)
_ARGUMENT_KEY = re.compile(r"a[0-9]+(?:\[[0-9]+\])?")  # encoded in EXECVE records, but plain numbers in all others
_HEX = re.compile(r"[0-9A-F]++")
_RULE_KEY_SEPARATOR = "\x01"


def parse_auditd(line: str) -> Parsed | None:
    """Return the record's fields, or None if the line is not an audit record."""
    header = _HEADER.match(line)
    if header is None:
        return None
    parsed = _record(line[header.end() :], record_type=header["type"])
    parsed.standard |= fields_from({"node": header["node"], "event.id": header["id"]})
    parsed.timestamp = header["time"]
    return parsed


def parse_journal_audit(message: str, entry: Fields) -> Parsed:
    """Parse the message of a journal entry with ``_TRANSPORT=audit``, from which journald has removed the header."""
    record_type, _, body = message.partition(" ")
    parsed = _record(body, record_type=record_type)
    if "_AUDIT_ID" in entry and "_SOURCE_REALTIME_TIMESTAMP" in entry:
        time_us = entry["_SOURCE_REALTIME_TIMESTAMP"][0]
        parsed.standard["event.id"] = (f"{time_us[:-6]}.{time_us[-6:-3]}:{entry['_AUDIT_ID'][0]}",)
    return parsed


def parse_forwarded_audit(line: str) -> Parsed | None:
    """Parse a line with the tag ``audit``, as journalctl and imjournal write it. It lacks the event's ID."""
    return parse_journal_audit(line, {}) if _RECORD_TYPE.match(line) and "=" in line else None


def _record(body: str, *, record_type: str) -> Parsed:
    parsed = Parsed(AUDITD, standard={"type": (record_type,)})
    if "\n" in body or body.count(_ENRICHED) > 1:
        parsed.is_complete = False
        return parsed
    raw, _, enriched = body.partition(_ENRICHED)
    from_kernel, _, from_program = raw.partition(" msg='")
    if text := _PROGRAM_TEXT.fullmatch(from_program):
        from_program = text[1]
        enriched = enriched or text[2]
    elif from_program:  # truncated, possibly in the middle of its last value
        from_program, _, _ = from_program.rpartition(" ")
        parsed.is_complete = False
    # A program writes the text in msg='...', so it must not override what the kernel says about that program.
    for section in (from_kernel, enriched, from_program):
        fields, is_complete = unique_fields(_pairs(section, has_arguments=record_type in ("EXECVE", "1309")))
        parsed.is_complete &= is_complete
        for name, values in fields.items():
            if parsed.standard.setdefault(name, values) != values:
                parsed.standard[f"msg.{name}"] = values
    if any(name.endswith("]") for name in parsed.standard):  # a long argument is split into a1[0], a1[1] and so on
        parsed.is_complete = False
    if rule_keys := parsed.standard.get("key"):
        parsed.standard["key"] = tuple(dict.fromkeys(rule_keys[0].split(_RULE_KEY_SEPARATOR, MAX_FIELDS)))
    return parsed


def _pairs(text: str, *, has_arguments: bool) -> Iterator[tuple[str, str]]:
    for pair in _PAIR.finditer(text):
        key, value = pair.groups()
        is_encoded = _ENCODED_KEY.fullmatch(key) or (has_arguments and _ARGUMENT_KEY.fullmatch(key))
        if value.startswith('"'):
            yield key, value.strip('"')
        elif is_encoded and len(value) % 2 == 0 and _HEX.fullmatch(value):
            content = bytes.fromhex(value).rstrip(b"\0")
            yield key, content.replace(b"\0", b" ").decode(errors="replace")  # arguments are NUL-separated
        elif value != "{":  # the start of a group of pairs, as in SADDR={ laddr=... }
            # Older versions write "(hostname=?, addr=?, terminal=cron res=success)".
            yield key, value if "(" in value else value.rstrip(",)")
