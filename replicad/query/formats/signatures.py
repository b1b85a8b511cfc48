"""Detect known messages that the parsers did not reach, so that their records can be marked as unparsed.

Logs travel in more wrappings than we can list: a container's tag, a custom template, an arbitrary JSON key. These
patterns therefore search the entire payload. They yield no fields, because anyone may have written the text.
"""

from __future__ import annotations

import re
from collections.abc import Set

from replicad.query.formats.access import ACCESS
from replicad.query.formats.accounts import ACCOUNT
from replicad.query.formats.auditd import AUDITD
from replicad.query.formats.aws import ALB, S3_ACCESS
from replicad.query.formats.pam import PAM, SU
from replicad.query.formats.parsed import MAX_PARSED_BYTES
from replicad.query.formats.sshd import SSHD, SSHD_FIRST_WORDS, SSHD_SIGNATURE
from replicad.query.formats.sudo import SUDO
from replicad.query.formats.web_errors import WEB_ERROR
from replicad.query.scanning import matches_in

_FORMATS = frozenset({ACCESS, ACCOUNT, ALB, AUDITD, PAM, S3_ACCESS, SSHD, SU, SUDO, WEB_ERROR})

# These run on every record. Each starts with a literal space, so that the regex engine skips most of a JSON payload.
_EQUALS = rb"(?:=|\\++u003[dD])"  # some JSON encoders escape it
_SUDO = (
    rb"; (?:USER|PWD|COMMAND)%b" % _EQUALS,
    rb": ++(?:(?:TTY|PWD)%b|\(command continued\))" % _EQUALS,
    rb'(?<=\.\] )(?<=(?:: |.")\[\.\.\.\] )',  # a continuation from sudo-rs
)
_OTHERS = (
    rb"logname%b\S{0,256}+ uid" % _EQUALS,  # PAM
    rb"session (?<=\): session )(?:opened|closed) for user ",
    rb"changed for (?<=\): password changed for )",
    rb"name(?:(?<=new user: name)|(?<=new group: name))",  # useradd, usermod, userdel and gpasswd
    rb"user '(?:(?<=change user ')|(?<=delete user ')|(?<=lock user '))",
    rb"group (?:(?<=' to group )|(?<=' from group )|(?<=' to shadow group )|(?<=' from shadow group ))",
    rb"(?<=\(to )[\w.-]++\) \S++ on ",  # su
    rb"su for \S++ by ",
    rb"msg%baudit\(\d|audit\(\d|auid%b\d|argc%b\d++ a0|nametype%b" % ((_EQUALS,) * 4),
    rb'HTTP\\*+/\d(?:\.\d)?\\*+"? \d{3}\b|[+-]\d{4}\] \\*+"',  # access logs
    rb"\[[Cc]lient \[?[\da-f]*+[.:]|client: [\da-f.:]++, server: ",  # web server errors
    rb"message repeated (?<=last message repeated )",  # syslogd does not say which message
    rb"\[preauth\]|but not from a permitted ",  # sshd
)
_SUDO_MESSAGE = re.compile(rb" (?:%b)" % b"|".join(_SUDO))
_MESSAGE = re.compile(rb" (?:%b)" % b"|".join(_SUDO + _OTHERS))
_SSHD_WORD = re.compile(rb" (?:from|FROM|port|user|penalty|by|maps|mapping|authentication) ")
#: Reversed, so that it starts with a space too. It takes a tenth of the time of _SSHD_MESSAGE.
_REVERSED_SSHD_START = re.compile(b" (?:%b)" % "|".join(SSHD_FIRST_WORDS)[::-1].encode())
_SSHD_MESSAGE = re.compile(SSHD_SIGNATURE.encode())
#: The syslog header of a further line, from the first colon of its time onward, which is fast to search for.
_NEXT_LINE = re.compile(
    r"""
    : (?: (?<=\dT\d\d:) | (?<=[a-z][ ][ \d]\d[ ]\d\d:) ) \d\d:\d\d \S{0,16}+
      [ ] [\w.-]{1,255}+ [ ] [^\s:]{1,64}+ (?: :[ ] | [ ] (?:\d++|-) [ ] \S{1,32}+ [ ] [-\[] )
    """,
    re.ASCII | re.VERBOSE,
)
_ONCE_PER_LINE = {ACCESS: '] "', AUDITD: "msg=audit("}

AUTHENTICATION_PROGRAMS = (SSHD, SU, SUDO)
#: Text that suggests a program, even if a user has changed its tag. These err on the side of too many matches.
_TRACES = {
    SSHD: re.compile(rb"ssh|PAM |auth\]|logname|but not from a permitted "),
    SU: re.compile(rb"su(?<![a-z]su)(?![a-z])|\(to |PAM |logname"),
    SUDO: re.compile(rb"sudo|PWD|TTY|USER(?!\w)|COMMAND|\[\.\.\.\]|command continued|PAM |logname"),
}


def has_unparsed_message(payload: bytes, formats: Set[str]) -> bool:
    """Return whether the payload appears to contain a known message that is not among the parsed ``formats``."""
    payload = payload[:MAX_PARSED_BYTES]
    if not _FORMATS.isdisjoint(formats):
        # sudo-rs takes its syslog tag from argv[0], so a user can disguise an entry as any other message.
        return SUDO not in formats and _SUDO_MESSAGE.search(payload) is not None
    return _MESSAGE.search(payload) is not None or _has_sshd_message(payload)


def has_joined_lines(message: str, message_format: str) -> bool:
    """Return whether the message appears to continue with another line, whose fields a parser would mix in or miss."""
    if marker := _ONCE_PER_LINE.get(message_format):
        return message.count(marker) > 1
    return _NEXT_LINE.search(message) is not None


def programs_in(text: bytes) -> list[str]:
    """Return those of AUTHENTICATION_PROGRAMS whose name or message, or any part of one, may be in the text."""
    return [
        program
        for program, trace in _TRACES.items()
        if any(matches_in(trace, text)) or (program == SSHD and _has_sshd_message(text))
    ]


def _has_sshd_message(payload: bytes) -> bool:
    is_possible = _SSHD_WORD.search(payload) and _REVERSED_SSHD_START.search(payload[::-1])
    return bool(is_possible) and any(matches_in(_SSHD_MESSAGE, payload))
