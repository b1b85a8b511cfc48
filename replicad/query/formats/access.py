"""Parse the common and combined access log formats of nginx and Apache, and what is certain in their variants."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable
from urllib.parse import unquote

from replicad.query.addresses import has_address, is_address
from replicad.query.escapes import decode_backslashes
from replicad.query.formats.parsed import IN_QUOTES, Fields, Parsed, endpoint_fields, fields_from

ACCESS = "access"

# The client chooses the user name, which can contain spaces and a fake timestamp. However, servers escape quotes, so
# the real timestamp is the one before the first unescaped quote. Apache writes an empty name as "".
_LINE = re.compile(
    rf"""
    (?P<start> (?: [^"\\] | \\. ){{1,16384}}? (?:"")? )
    [ ] \[ (?P<time> \d\d/\w{{3}}/\d{{4}} [\d:.]{{9,16}} (?:[ ][+-]\d{{4}})?
                   | \d{{4}}-\d\d-\d\d [\dTZ:.+ -]{{9,26}} ) \]
    [ ] "(?P<request>{IN_QUOTES})" [ ] (?P<status> \d{{3}} | - ) (?: [ ] (?P<bytes> \d++ | - ) )?
    (?: [ ] "(?P<referrer>{IN_QUOTES})" [ ] "(?P<agent>{IN_QUOTES})" (?: [ ] "(?P<forwarded>{IN_QUOTES})" )? )?
    (?P<extra> [ ] .*+ )?
    """,
    re.ASCII | re.VERBOSE,
)
_CLIENT = re.compile(
    r"(?:(?P<virtual_host>[\w.-]++)(?P<port>:\d++)? )??(?P<client>[\w.:%-]++) - (?P<user>.*+)", re.ASCII
)
#: A line that is truncated, or customized between the timestamp and the status.
_START = re.compile(r'[^"=\[]{1,1024}+\[\d\d/\w{3}/\d{4}:[^\]]{8,24}\] "', re.ASCII)
_MAX_FORWARDED_ADDRESSES = 16
_REQUEST = re.compile(r"([A-Za-z_-]++) ++(.+?)(?: HTTP/(\d++(?:\.\d++)?))?", re.ASCII)
_URL = re.compile(r"(?:[A-Za-z][\w+.-]*+://[^/?#]*+)?(?P<path>[^?#]*+)(?:\?(?P<query>[^#]++))?")


def parse_access(line: str) -> Parsed | None:
    """Return the request's fields, or None if the line is not from an access log."""
    if '] "' not in line:
        return None
    match = _LINE.fullmatch(line)
    parsed = _parse_start(match["start"]) if match else None
    if match is None or parsed is None:
        return Parsed(ACCESS, is_complete=False) if _START.match(line) else None
    values = {
        "http.response.status_code": match["status"],
        "http.response.body.bytes": match["bytes"],
        "http.request.referrer": match["referrer"],
        "user_agent.original": match["agent"],
    }
    decoded = {name: value and decode_backslashes(value) for name, value in values.items()}
    parsed.standard |= fields_from(decoded, absent="-")
    parsed.standard |= request_fields(match["request"], decode=decode_backslashes)
    if match["forwarded"]:
        parsed.standard |= _forwarded_fields(match["forwarded"])
    parsed.timestamp = match["time"]
    if match["bytes"] is None or (match["agent"] is None and '"' in (match["extra"] or "")):
        parsed.is_complete = False
    return parsed


def request_fields(request: str, *, decode: Callable[[str], str]) -> Fields:
    """Return the fields of a request line such as ``GET /a?b HTTP/1.1``. ``decode`` undoes the log's escaping."""
    match = _REQUEST.fullmatch(request.rstrip(" "))
    if match is None:  # scanners also send data that is not HTTP
        return {}
    method, url, version = match.groups()
    url = decode(url.rstrip(" "))
    values = {"http.request.method": method, "http.version": version, "url.original": url}
    if url and (parts := _URL.match(url)):
        values["url.path"] = _normalized(parts["path"] or "/")
        values["url.query"] = parts["query"]
    return fields_from(values, absent="-")


def _parse_start(text: str) -> Parsed | None:
    """Parse what precedes the timestamp. Return None for prose, which may be quoting a forged request."""
    match = _CLIENT.fullmatch(text)
    if match and _is_client_certain(match):
        user = "" if match["user"] == '""' else decode_backslashes(match["user"])
        fields = fields_from({"url.domain": match["virtual_host"], "user.name": user}, absent="-")
        return Parsed(ACCESS, standard=endpoint_fields(match["client"]) | fields)
    if not any(map(has_address, text.split(" ", 2)[:2])):
        return None
    # The client can put any address at the start of a forwarded list, and the last one may be a proxy.
    hosts, _, _ = text.partition(" - ")
    return Parsed(ACCESS, standard=_forwarded_fields(hosts) if "," in hosts else {}, is_complete=False)


def _is_client_certain(start: re.Match[str]) -> bool:
    host = start["virtual_host"]
    if host is None or start["port"]:
        return True
    is_host_name = host in ("localhost", "_") or ("." in host and not is_address(host))
    return is_host_name and is_address(start["client"])


def _forwarded_fields(header: str) -> Fields:
    """Return the addresses in an X-Forwarded-For header. Proxies append to it, so keep the last ones."""
    items = (item.strip() for item in header.rsplit(",", _MAX_FORWARDED_ADDRESSES))
    addresses = tuple(dict.fromkeys(filter(is_address, items)))
    return {"http.request.forwarded_for": addresses} if addresses else {}


def _normalized(path: str) -> str:
    """Resolve a path as a server does, so that a client cannot hide a request for /admin as //x/../%61dmin."""
    path = unquote(path)
    if not path.startswith("/"):  # as in OPTIONS * or CONNECT host:443
        return path
    resolved = posixpath.normpath("/" + path.lstrip("/"))
    return resolved.rstrip("/") + "/" if path.endswith("/") else resolved
