"""Parse the error logs of nginx and Apache, after their timestamp."""

from __future__ import annotations

import re

from replicad.query.formats.parsed import Parsed, endpoint_fields, fields_from, source_fields

WEB_ERROR = "web_error"

_NGINX = re.compile(r"\[(?P<level>[a-z]++)\] \d++#\d++: \*\d++ ", re.ASCII)  # the last number identifies a connection
_NGINX_CLIENT = re.compile(r", (?:udp )?client: ([\w.:]++)(?=, server: )", re.ASCII)
_NGINX_USER = re.compile(r'user "(.*)"(?:: password mismatch| was not found in "[^"]*+")')
_NGINX_TRUNCATED_BYTES = 2000  # nginx cuts lines at 2,048 bytes, including the timestamp

_APACHE = re.compile(
    r"""
    \[ (?: [\w-]*+ : )? (?P<level> \w++ ) \] [ ]
    (?P<pid> \[pid [ ] [^\]]++ \] [ ] )?
    (?: \w++ \.c \(\d++\): [ ] )?                # the source file
    (?: \( (?:OS[ ])? -?\d++ \) [^:\[]++ : [ ] )?  # the system error
    \[ (?:client|remote) [ ] (?P<client> (?: \[ [\w.:%]++ \] )? [\w.:%]++ ) \] [ ]
    (?: AH01617: [ ]user[ ] (?P<user> [^:]*+ ) | AH01618: [ ]user[ ] (?P<unknown_user> [^:]* ) [ ]not[ ]found: )?
    """,
    re.ASCII | re.VERBOSE,
)


def parse_web_error(line: str) -> Parsed | None:
    """Return the client that an error refers to, or None if the line is not such an error."""
    if start := _NGINX.match(line):
        return _nginx(start)
    if match := _APACHE.match(line):
        fields = endpoint_fields(match["client"], has_port=bool(match["pid"]))  # Apache 2.2 logs neither
        fields |= fields_from({"log.level": match["level"], "user.name": match["user"] or match["unknown_user"]})
        return Parsed(WEB_ERROR, standard=fields)
    return None


def _nginx(start: re.Match[str]) -> Parsed:
    """nginx writes the client between a path or user name and the request's headers, and escapes none of them."""
    line = start.string
    fields = fields_from({"log.level": start["level"]})
    clients = list(_NGINX_CLIENT.finditer(line)) if len(line.encode()) < _NGINX_TRUNCATED_BYTES else []
    if len(clients) != 1:
        return Parsed(WEB_ERROR, standard=fields, is_complete=False)
    [client] = clients
    if user := _NGINX_USER.fullmatch(line, start.end(), client.start()):
        fields["user.name"] = (user[1],)
    return Parsed(WEB_ERROR, standard=fields | source_fields(client[1]))
