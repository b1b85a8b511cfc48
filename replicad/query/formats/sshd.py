"""Parse the messages in which OpenSSH names a client. The list follows the source of OpenSSH 10.5.

A login attempt produces several lines, and only one of them gets the action ``ssh_login``.

Most messages have the form ``START USER PEER``. The client chooses the user name, which can contain a fake peer, and
sometimes also text after the real one. A line is therefore accepted only if its peer pattern matches exactly once.

Vendors and future releases add messages, so any other line that contains an address is reported as incomplete.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from replicad.query.addresses import has_address, network_of, site_of
from replicad.query.formats.parsed import Parsed, fields_from, source_fields

SSHD = "sshd"
EVENT_COUNT = "event.count"
COMPUTED_FIELDS = ("event.action", "event.outcome", EVENT_COUNT, "source.network", "source.site", "ssh.invalid_user")

_TRUNCATED_CHARS = 500  # sshd cuts messages at this length, which could remove the real peer

_HOST = r"(?P<host>[\w.:%-]{1,255})"
_PORT = r"(?P<port>\d{1,5})"
_PEER = rf"{_HOST} port {_PORT}"
#: Old releases omit the port.
_ADDRESS = rf"(?P<host>[\da-f]{{0,4}}[.:][\w.:%-]{{1,64}}?)(?: port {_PORT}\b|[:,]? |(?![\w.:%-]))"
_END = r"(?: \[(?:pre|post)auth\])?\Z"
_FROM_AT_END = rf" from {_HOST}(?: port {_PORT})?(?: ssh2)?{_END}"
_FROM_BEFORE_DETAILS = rf" from {_PEER}(?: ssh2)?(?=: |{_END})"  # the details can include a certificate's ID
_PEER_BEFORE_REASON = rf" {_PEER}(?=: | timed out|{_END})"
_METHOD = r"(?P<method>(?:password|none|publickey|hostbased|keyboard-interactive|gssapi)\S{0,32}+)"
_FOR = r" for (?:(?:invalid|illegal) user )?"
_PAM_ERROR = r"PAM: (?>[\w ]{1,80}?(?<!retries) for )"
_UNAUTHENTICATED = r"(?:authenticating ?|invalid )user "

#: The log level, and the function that reports a lost connection.
_PREFIX = re.compile(r"(?:error: |fatal: )?(?:(?:\w++|banner exchange): (?=Connection from ))?", re.ASCII)
_DETAILS = re.compile(r" ssh[12]:")  # follows the real peer. It cannot be in a user name, which sshd cuts at a colon.
_KEY = re.compile(r": [A-Z][\w-]++ (?P<fingerprint>\w++:[^\s,]++)(?P<certificate> ID )?", re.ASCII)
_CERTIFICATE = re.compile(r" \(serial (?P<serial>\d++)\) CA \S++ (?P<authority>[^\s,]++)", re.ASCII)
_OWN_ADDRESS = re.compile(r"Server listening on |(?:error: )?(?:Bind to port |bind \[)")


class _Message(NamedTuple):
    start: re.Pattern[str]
    peer: re.Pattern[str] | None  # None if there is no user name, in which case ``start`` includes the peer
    action: str | None
    outcome: str | None


def _message(start: str, peer: str = "", action: str | None = None, outcome: str | None = None) -> _Message:
    return _Message(re.compile(start, re.ASCII), re.compile(peer, re.ASCII) if peer else None, action, outcome)


#: The first entry whose start matches is used. Each start begins with a word and a space; see SSHD_FIRST_WORDS.
_MESSAGES = (
    _message(rf"Accepted {_METHOD} for ", _FROM_BEFORE_DETAILS, "ssh_login", "success"),
    # sshd logs an attempt with an empty password as the "none" method.
    _message(rf"Failed (?P<method>password|none){_FOR}", _FROM_AT_END, "ssh_login", "failure"),
    # A keyboard-interactive failure produces a PAM error, but a "Failed" line is certain only for an invalid user.
    _message(r"Failed (?P<method>keyboard-interactive/pam) for invalid user ", _FROM_AT_END, "ssh_login", "failure"),
    _message(r"Failed (?P<method>keyboard-interactive/pam) for ", _FROM_AT_END),
    _message(rf"{_PAM_ERROR}illegal user ", _FROM_AT_END),
    _message(_PAM_ERROR, _FROM_AT_END, "ssh_login", "failure"),
    _message(rf"Failed {_METHOD}{_FOR}", _FROM_BEFORE_DETAILS, "ssh_login", "failure"),
    _message(rf"P(?:artial|ostponed) {_METHOD}{_FOR}", _FROM_BEFORE_DETAILS),
    _message(rf"maximum authentication attempts exceeded{_FOR}", _FROM_AT_END),
    _message(r"I(?:nvalid|llegal) user ", _FROM_AT_END, "ssh_invalid_user"),
    # At the default log level, these are often the only trace of a rejected key.
    _message(rf"Connection (?:closed|reset) by {_UNAUTHENTICATED}", f" {_PEER}{_END}", "ssh_abort"),
    _message(rf"Disconnected from {_UNAUTHENTICATED}", f" {_PEER}{_END}", "ssh_abort"),
    _message(rf"Disconnecting {_UNAUTHENTICATED}", f" {_PEER}(?=: )", "ssh_abort"),
    _message(rf"Connection from {_UNAUTHENTICATED}", _PEER_BEFORE_REASON, "ssh_abort"),
    _message(rf"Timeout before authentication for (?:connection from )?{_ADDRESS}", action="ssh_abort"),
    _message(r"Disconnected from user ", f" {_PEER}{_END}", "ssh_logout"),
    # Clients that have not named a user
    _message(rf"Connection (?:from|closed by|reset by) {_ADDRESS}"),
    _message(rf"Disconnected from {_ADDRESS}"),
    _message(rf"Disconnecting {_ADDRESS}"),
    _message(rf"Received (?:disconnect|request) from {_ADDRESS}"),
    _message(rf"Unable to negotiate with {_ADDRESS}"),
    _message(rf"Did not receive identification string from {_ADDRESS}"),
    _message(rf"Read error from remote host {_ADDRESS}"),
    _message(rf"Closing connection to {_PEER}"),
    _message(rf"Finished discarding for {_PEER}"),
    _message(rf"Username too long from {_PEER}"),
    _message(rf"probed from {_PEER}"),
    _message(rf"scanned from {_PEER}"),
    _message(rf"session process \d++ for connection from {_ADDRESS}"),
    _message(rf"Session process \d++ unpriv child crash for connection from {_ADDRESS}"),
    _message(rf"Address {_ADDRESS}maps to "),
    _message(rf"reverse mapping checking getaddrinfo for \S++ \[{_HOST}\] failed"),
    # A penalty for a larger network does not identify the client.
    _message(r"srclimit_penalise: (?:\S++ new )?(?P<host>[\d.]++(?=/32)|[\da-f.:]++(?=/128))?"),
    # Rejections by the server's configuration
    _message(rf"drop connection #\d++ from \[{_HOST}\]:{_PORT} on \S++ (?P<reason>.*)", action="ssh_refused"),
    _message(rf"ROOT LOGIN REFUSED FROM {_ADDRESS}", action="ssh_refused"),
    _message(rf"refused connect from \S++ \({_HOST}\)(?!.{{0,500}}\))", action="ssh_refused"),  # TCP wrappers
    _message(rf"administratively prohibited connection{_FOR}", _FROM_AT_END, "ssh_refused"),
    _message(
        r"User (?=.{1,100}? from \S{1,100}+ not allowed because)",
        rf" from {_HOST} not allowed because (?=(?P<reason>.*))",
        "ssh_refused",
    ),
    _message(rf"public key \S++ (?:\S++ )?signature{_FOR}", f" from {_PEER} rejected: "),
    # Established sessions
    _message(r"Connection (?:closed by|reset by|from) user ", _PEER_BEFORE_REASON),
    _message(r"Disconnecting user ", _PEER_BEFORE_REASON),
    _message(r"Timeout, client not responding from user ", _PEER_BEFORE_REASON),
    _message(r"terminating inactive connection from user ", _PEER_BEFORE_REASON),
    _message(r"Starting session: (?:shell|command|subsystem|forced-command).{0,400} for ", rf" from {_PEER} id \d++\Z"),
    _message(r"Close session: user ", rf" from {_PEER} id \d++\Z"),
    _message(r"session (?:opened|closed) for local user ", rf" from \[{_HOST}\]{_END}"),
)

#: A regex that finds these messages anywhere in a payload.
SSHD_SIGNATURE = "|".join(re.sub(r"\?P<\w+>", "?:", message.start.pattern) for message in _MESSAGES)
#: The first word of each message ends with one of these.
SSHD_FIRST_WORDS = {
    word for message in _MESSAGES for word in re.findall(r"\w[\w:,]{2,}", message.start.pattern.partition(" ")[0])
}


def parse_sshd(text: str, *, repetitions: str = "1") -> Parsed:
    """Return the fields of a message that sshd logged ``repetitions`` times."""
    unprefixed = _PREFIX.sub("", text, count=1)
    for message in _MESSAGES:
        if start := message.start.match(unprefixed):
            break
    else:
        if text.startswith("fatal: ") and text.endswith(" [preauth]"):  # all that a malformed request leaves behind
            return Parsed(
                SSHD, standard={"event.action": ("ssh_abort",), EVENT_COUNT: (repetitions,)}, is_complete=False
            )
        return Parsed(SSHD, is_complete=bool(_OWN_ADDRESS.match(text)) or not has_address(text))

    parsed = Parsed(SSHD)
    groups = start.groupdict()
    if message.peer and len(text) < _TRUNCATED_CHARS and "\n" not in text:
        peers = list(message.peer.finditer(unprefixed, start.end()))
        if len(peers) == 1 and not _DETAILS.search(unprefixed, start.end(), peers[0].start()):
            [peer] = peers
            groups |= peer.groupdict()
            groups["user"] = unprefixed[start.end() : peer.start()]
            if "method" in groups:
                _add_key(parsed, unprefixed[peer.end() :], is_verified=text.startswith(("Accepted ", "Partial ")))
    host = groups.get("host")
    values = {
        "event.action": message.action,
        "event.outcome": message.outcome,
        "event.reason": groups.get("reason"),
        "ssh.method": groups.get("method"),
        "source.port": groups.get("port"),
        "user.name": groups.get("user"),
    }
    if start[0].lower().endswith(("invalid user ", "illegal user ")):
        values["ssh.invalid_user"] = "true"
    if message.outcome == "failure" or message.action == "ssh_abort":  # for the password guessing alerts
        values[EVENT_COUNT] = repetitions
        values["source.network"] = host and network_of(host)
        values["source.site"] = host and site_of(host)
    parsed.standard |= source_fields(host) | fields_from(values)
    parsed.is_complete &= host is not None and "\n" not in text
    return parsed


def _add_key(parsed: Parsed, details: str, *, is_verified: bool) -> None:
    key = _KEY.match(details)
    if key is None:
        return
    values = {"ssh.key.fingerprint": key["fingerprint"]}
    # Anyone can present a self-signed certificate in someone else's name, so only an accepted one identifies a person.
    if key["certificate"] and is_verified:
        endings = list(_CERTIFICATE.finditer(details, key.end()))
        if len(endings) == 1:
            [ending] = endings
            values["ssh.certificate.id"] = details[key.end() : ending.start()]
            values["ssh.certificate.serial"] = ending["serial"]
            values["ssh.certificate.authority"] = ending["authority"]
        else:
            parsed.is_complete = False
    parsed.standard |= fields_from(values)
