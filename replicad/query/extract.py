"""The ``extract`` option: a regular expression whose named groups become fields of the matching records."""

from __future__ import annotations

import re

from replicad.errors import BadRequest
from replicad.query.event import Event
from replicad.query.record import RecordData
from replicad.query.regexes import compile_regex
from replicad.query.tokens import excerpt

MAX_EXTRACT_CHARS = 1024
MAX_GROUPS = 32  # matching time grows with the number of groups
MAX_EXTRACTED_BYTES = 1 << 20  # per record; nested groups could otherwise multiply the size of a response

_GROUP_NAME = re.compile(r"\(\?P?<([^<>]++)>")


def group_names(extract: str) -> set[str]:
    """Return a superset of the fields that the expression defines, without compiling it."""
    return set(_GROUP_NAME.findall(extract, 0, MAX_EXTRACT_CHARS))


def check_extract(extract: str) -> None:
    """Compile and validate the expression. Raises BadRequest."""
    if len(extract) > MAX_EXTRACT_CHARS:
        raise BadRequest(f"extract has more than {MAX_EXTRACT_CHARS} characters; shorten the regular expression")
    try:
        regex = compile_regex(extract)
    except ValueError as exc:
        raise BadRequest(
            f"extract is not a valid regular expression: {excerpt(str(exc))!r}; use RE2 syntax, which has no lookaround"
            " or backreferences, and only letters, digits and underscores in group names"
        ) from exc
    if regex.groups > MAX_GROUPS:
        raise BadRequest(f"extract has more than {MAX_GROUPS} groups; write (?:...) for those that are not fields")
    names = {name.decode() for name in regex.groupindex}
    if not names:
        raise BadRequest("extract has no named group; name the part to extract, as in rip=(?P<client>[0-9.]+)")
    for name in names:  # RE2 would silently ignore all but the first
        if _GROUP_NAME.findall(extract).count(name) > 1:
            raise BadRequest(f"extract uses the group name {excerpt(name)!r} twice; give each group its own name")


def with_extracted(event: Event, extract: str) -> RecordData:
    """Return the event's record, with the groups of the first match in its text. Raises BadRequest."""
    record = event.record
    regex = compile_regex(extract)
    match = next(filter(None, (regex.search(text.encode()) for text in event.texts())), None)
    if match is None:
        return record
    if sum(match.end(group) - match.start(group) for group in regex.groupindex.values()) > MAX_EXTRACTED_BYTES:
        raise BadRequest(
            f"extract captures more than {MAX_EXTRACTED_BYTES} bytes from the record at offset {record.offset}; limit"
            " the length of its groups, as in (?P<name>.{0,200})"
        )
    groups = match.groupdict().items()
    return record._replace(
        extracted={name.decode(): value.decode(errors="replace") for name, value in groups if value is not None}
    )
