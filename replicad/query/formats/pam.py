"""Parse the messages of PAM modules and su."""

from __future__ import annotations

import re

from replicad.query.formats.parsed import Parsed, fields_from, source_fields

_MODULE = re.compile(r"pam_\w++\((?P<service>[^\s:()]++):\w++\): ")
_AUTHENTICATION = re.compile(
    r"authentication (?P<outcome>failure|success); logname=(?P<logname>\S*+) uid=(?P<uid>\d++) euid=(?P<euid>\d++)"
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
_DISPLACED_MESSAGE = re.compile(r": (?:pam_\w++\(|(?:FAILED SU )?\(to )")


def parse_pam(text: str, *, program: str) -> Parsed | None:
    """Return the fields of a PAM module's message, or None if the text is not from PAM."""
    if program in ("su", "passwd") and _DISPLACED_MESSAGE.search(text):
        return Parsed("pam", is_complete=False)
    if module := _MODULE.match(text):
        service = module["service"]
        text = text[module.end() :]
    elif program.endswith("(pam_unix)"):  # older versions name the module in the syslog tag
        service = program.removesuffix("(pam_unix)")
    else:
        return None
    parsed = Parsed("pam", standard={"pam.service": (service,)})
    if text.startswith(("authentication failure;", "authentication success;")):
        _add_authentication(parsed, text)
    elif session := _SESSION.fullmatch(text):
        parsed.standard |= fields_from({"event.action": f"session_{session[1]}", "user.name": session[2]})
    elif password := _PASSWORD.fullmatch(text):
        parsed.standard |= fields_from({"event.action": "password_changed", "user.name": password[1]})
    return parsed


def _add_authentication(parsed: Parsed, text: str) -> None:
    parsed.standard["event.action"] = ("pam_auth",)
    match = _AUTHENTICATION.fullmatch(text)
    if match is None or text.count(" rhost=") > 1:  # the client can choose both ruser and user
        parsed.is_complete = False
        return
    parsed.keys = fields_from(match.groupdict(), absent="")
    parsed.standard["event.outcome"] = parsed.keys.pop("outcome")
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
            return Parsed("su", standard=fields_from(values, absent=""))
    return None
