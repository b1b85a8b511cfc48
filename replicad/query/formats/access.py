"""Parse the common and combined access log formats of nginx and Apache."""

from __future__ import annotations

import posixpath
import re
from urllib.parse import unquote

from replicad.query.escapes import decode_backslashes
from replicad.query.formats.parsed import IN_QUOTES, Parsed, fields_from, source_fields

# The client chooses the user name, which can contain spaces and a fake timestamp. However, servers escape quotes, so
# the real timestamp is the one before the first unescaped quote.
_LINE = re.compile(
    rf"""
    (?: (?P<virtual_host> [\w.-]++ ) :\d++ [ ] )?
    (?P<client> [\w.:%-]++ ) [ ] - [ ] (?P<user> "" | (?: [^"\\] | \\. ){{0,16384}}? )
    [ ] \[ (?P<time> \d\d/\w{{3}}/\d{{4}} [\d:.]{{9,16}} [ ] [+-]\d{{4}} ) \]
    [ ] "(?P<request>{IN_QUOTES})" [ ] (?P<status> \d{{3}} | - ) [ ] (?P<bytes> \d++ | - )
    (?: [ ] "(?P<referrer>{IN_QUOTES})" [ ] "(?P<agent>{IN_QUOTES})" )?
    (?P<extra> [ ] .*+ )?
    """,
    re.ASCII | re.VERBOSE,
)
#: A custom or truncated line. The position of the client's address is unknown, so it gets no fields.
_START = re.compile(r'[^"=\[]{1,1024}+\[\d\d/\w{3}/\d{4}:[^\]]{8,24}\] "', re.ASCII)
_REQUEST = re.compile(r"([A-Za-z_-]++) ++(.+?)(?: HTTP/(\d(?:\.\d)?))?", re.ASCII)
_URL = re.compile(r"(?:[A-Za-z]++://[^/?#]*+)?(?P<path>[^?#]*+)(?:\?(?P<query>[^#]++))?")


def parse_access(line: str) -> Parsed | None:
    """Return the request's fields, or None if the line is not from an access log."""
    match = _LINE.fullmatch(line)
    if match is None:
        return Parsed("access", is_complete=False) if _START.match(line) else None
    values = {
        "url.domain": match["virtual_host"],
        "user.name": "" if match["user"] == '""' else match["user"],
        "http.response.status_code": match["status"],
        "http.response.body.bytes": match["bytes"],
        "http.request.referrer": match["referrer"],
        "user_agent.original": match["agent"],
    }
    if request := _REQUEST.fullmatch(match["request"].rstrip(" ")):  # scanners also send data that is not HTTP
        method, url, version = request.groups()
        values["http.request.method"] = method
        values["http.version"] = version
        values["url.original"] = url.rstrip(" ")
    decoded: dict[str, str | None] = {name: value and decode_backslashes(value) for name, value in values.items()}
    if (original := decoded.get("url.original")) and (parts := _URL.match(original)):
        decoded["url.path"] = _normalized(parts["path"] or "/")
        decoded["url.query"] = parts["query"]
    fields = source_fields(match["client"]) | fields_from(decoded, absent="-")
    has_unreadable_agent = match["agent"] is None and (match["extra"] or "").startswith(' "')
    return Parsed("access", standard=fields, timestamp=match["time"], is_complete=not has_unreadable_agent)


def _normalized(path: str) -> str:
    """Resolve a path as a server does, so that a client cannot hide a request for /admin as //x/../%61dmin."""
    path = unquote(path)
    if not path.startswith("/"):  # as in OPTIONS * or CONNECT host:443
        return path
    resolved = posixpath.normpath("/" + path.lstrip("/"))
    return resolved.rstrip("/") + "/" if path.endswith("/") else resolved
