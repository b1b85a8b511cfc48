"""Parse the messages of PAM modules and su."""

from __future__ import annotations

import re

from replicad.query.addresses import has_address
from replicad.query.formats.parsed import Parsed, fields_from, source_fields

PAM = "pam"
SU = "su"
COMPUTED_FIELDS = ("event.action", "event.outcome", "pam.service")  # the service can come from a header

_MODULE = re.compile(r"pam_\w++\((?P<service>[^\s:()]++):\w++\): ")
#: pam_unix logs only the first failure of a connection immediately, and summarizes the others when it ends.
_ATTEMPT = re.compile(r"authentication (?P<outcome>failure|success);|(?:PAM )?\d++ more authentication failures?;")
_DETAILS = re.compile(
    r" logname=(?P<logname>\S*+) uid=(?P<uid>\d++) euid=(?P<euid>\d++)"
    r" tty=(?P<tty>\S*+) ruser=(?P<ruser>\S*+) rhost=(?P<rhost>\S*+) *+(?:user=(?P<user>.*+))?"
)
_SESSION = re.compile(r"session (opened|closed) for user ([^\s(]++)(?:\(uid=\d++\))?(?: by [^\s(]*+\(uid=\d++\))?")
_PASSWORD = re.compile(r"password changed for (\S++)")
_SU_MESSAGES = (
    re.compile(r"(?P<failed>FAILED SU )?\(to (?P<target>[^\s)]++)\) (?P<user>\S*+) on \S++"),  # util-linux
    re.compile(r"(?:(?P<failed>FAILED)|Successful) su for (?P<target>\S++) by (?P<user>\S++)"),  # shadow
)
#: A setuid program takes its syslog tag from argv[0]. By starting it as "su: TEXT", a user can put any text in front of
#: the real message.
_DISPLACED_MESSAGE = re.compile(r": (?:pam_\w++\(|PAM \w|(?:FAILED SU )?\(to |\[\.\.\.\] |[^\s:]++ : (?: PWD=|TTY=/))")


def parse_pam(text: str, *, program: str) -> Parsed | None:
    """Return the fields of a PAM module's message, or None if the text is not from PAM."""
    if program in ("su", "sudo", "passwd") and _DISPLACED_MESSAGE.search(text):
        return Parsed(PAM, is_complete=False)
    if module := _MODULE.match(text):
        service = module["service"]
        text = text[module.end() :]
    elif program.endswith("(pam_unix)"):  # older versions name the module in the syslog tag
        service = program.removesuffix("(pam_unix)")
    elif text.startswith("PAM "):
        service = None
    else:
        return None
    parsed = Parsed(PAM, standard=fields_from({"pam.service": service}))
    if attempt := _ATTEMPT.match(text):
        _add_attempt(parsed, attempt)
    elif session := _SESSION.fullmatch(text):
        parsed.standard |= fields_from({"event.action": f"session_{session[1]}", "user.name": session[2]})
    elif password := _PASSWORD.fullmatch(text):
        parsed.standard |= fields_from({"event.action": "password_changed", "event.outcome": "success"})
        # The account need not be the actor, but existing queries look for it in user.name.
        parsed.standard |= fields_from({"user.name": password[1], "user.target.name": password[1]})
    elif has_address(text):  # as in pam_access's "access denied for user ... from ..."
        parsed.is_complete = False
    return parsed


def _add_attempt(parsed: Parsed, attempt: re.Match[str]) -> None:
    text = attempt.string
    if attempt["outcome"]:
        parsed.standard |= fields_from({"event.action": "pam_auth", "event.outcome": attempt["outcome"]})
    match = _DETAILS.fullmatch(text, attempt.end())
    if match is None or text.count(" rhost=") > 1:  # the client can choose both ruser and user
        parsed.is_complete = False
        return
    parsed.keys = fields_from(match.groupdict(), absent="")
    parsed.standard |= source_fields(match["rhost"]) | fields_from({"user.name": match["user"]})


def parse_su(text: str) -> Parsed | None:
    """Return the fields of an attempt to switch users, or None for any other message."""
    for pattern in _SU_MESSAGES:
        if match := pattern.fullmatch(text):
            values = {
                "event.action": "su",
                "event.outcome": "failure" if match["failed"] else "success",
                "user.name": match["user"],
                "user.effective.name": match["target"],
            }
            return Parsed(SU, standard=fields_from(values, absent=""))
    return None
