"""Parse the authentication messages of OpenSSH.

A login attempt produces several lines, and only one of them gets the action ``ssh_login``.

Most messages have the form ``START USER PEER``. The client chooses the user name, which can contain a fake peer, and
sometimes also text after the real one. A line is therefore accepted only if its peer pattern matches exactly once.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from replicad.query.formats.parsed import Parsed, fields_from, source_fields

SSHD_PROGRAMS = ("sshd", "sshd-session", "sshd-auth")

_TRUNCATED_CHARS = 500  # sshd cuts messages at this length, which could remove the real peer

_HOST = r"(?P<host>[\w.:%-]{1,255})"
_PEER = rf"{_HOST} port (?P<port>\d{{1,5}})"
_END = r"(?: \[preauth\])?\Z"
_FROM_AT_END = rf" from {_HOST}(?: port (?P<port>\d{{1,5}}))?(?: ssh2)?{_END}"
_FROM_BEFORE_DETAILS = rf" from {_PEER}(?: ssh2)?(?=: |{_END})"  # the details can include a certificate's ID
_FOR = r" for (?:(?:invalid|illegal) user )?"
_UNAUTHENTICATED = r"(?:authenticating|invalid) user "


class _Message(NamedTuple):
    start: re.Pattern[str]
    peer: re.Pattern[str]
    action: str | None
    outcome: str | None


def _message(start: str, peer: str, action: str | None = None, outcome: str | None = None) -> _Message:
    return _Message(re.compile(start, re.ASCII), re.compile(peer, re.ASCII), action, outcome)


#: The first entry whose start matches is used.
_MESSAGES = (
    _message(r"Accepted (?P<method>\S++) for ", _FROM_BEFORE_DETAILS, "ssh_login", "success"),
    # sshd logs an attempt with an empty password as the "none" method.
    _message(rf"Failed (?P<method>password|none){_FOR}", _FROM_AT_END, "ssh_login", "failure"),
    # A keyboard-interactive failure produces a PAM error, but a "Failed" line is certain only for an invalid user.
    _message(r"Failed (?P<method>keyboard-interactive/pam) for invalid user ", _FROM_AT_END, "ssh_login", "failure"),
    _message(r"Failed (?P<method>keyboard-interactive/pam) for ", _FROM_AT_END),
    _message(r"error: PAM: (?>[\w ]{1,80}?(?<!retries) for )illegal user ", _FROM_AT_END),
    _message(r"error: PAM: (?>[\w ]{1,80}?(?<!retries) for )", _FROM_AT_END, "ssh_login", "failure"),
    _message(rf"Failed (?P<method>\S++){_FOR}", _FROM_BEFORE_DETAILS, "ssh_login", "failure"),
    _message(rf"(?:Partial|Postponed) (?P<method>\S++){_FOR}", _FROM_BEFORE_DETAILS),
    _message(rf"error: maximum authentication attempts exceeded{_FOR}", _FROM_AT_END),
    _message(r"(?:Invalid|Illegal) user ", _FROM_AT_END, "ssh_invalid_user"),
    # At the default log level, these are often the only trace of a rejected key.
    _message(
        rf"(?:Connection (?:closed|reset) by|Disconnected from) {_UNAUTHENTICATED}", f" {_PEER}{_END}", "ssh_abort"
    ),
    _message(rf"(?:Disconnecting|\w++: Connection from) {_UNAUTHENTICATED}", f" {_PEER}(?=: )", "ssh_abort"),
    _message(r"Disconnected from user ", f" {_PEER}{_END}", "ssh_logout"),
)
_WITHOUT_USER = re.compile(
    r"(?:error: |fatal: |banner exchange: )?"
    r"(?:Connection (?:from|closed by|reset by)|Disconnected from|Received disconnect from|Unable to negotiate with"
    r"|Did not receive identification string from|Timeout before authentication for)"
    r" (?P<host>[\da-f.:]{3,45}?)(?: port (?P<port>\d{1,5})\b|:? |\Z)",
    re.ASCII,
)


def parse_sshd(text: str) -> Parsed | None:
    """Return the fields of an sshd message, or None if it does not identify a client."""
    for message in _MESSAGES:
        if start := message.start.match(text):
            return _with_user(message, start)
    if peer := _WITHOUT_USER.match(text):
        return Parsed("sshd", standard=source_fields(peer["host"]) | fields_from({"source.port": peer["port"]}))
    return None


def _with_user(message: _Message, start: re.Match[str]) -> Parsed:
    text = start.string
    method = start.groupdict().get("method")
    fields = fields_from({"event.action": message.action, "event.outcome": message.outcome, "ssh.method": method})
    peers = list(message.peer.finditer(text, start.end())) if len(text) < _TRUNCATED_CHARS else []
    if len(peers) != 1 or "\n" in text:
        return Parsed("sshd", standard=fields, is_complete=False)
    [peer] = peers
    fields |= source_fields(peer["host"])
    fields |= fields_from({"source.port": peer["port"], "user.name": text[start.end() : peer.start()]})
    return Parsed("sshd", standard=fields)
