"""Detect known messages that the parsers did not reach, so that their records can be marked as unparsed.

Logs travel in more wrappings than we can list: a container's tag, a custom template, an arbitrary JSON key. These
patterns therefore search the entire payload. They yield no fields, because anyone may have written the text.
"""

from __future__ import annotations

import re
from collections.abc import Set

from replicad.query.formats.access import ACCESS
from replicad.query.formats.auditd import AUDITD
from replicad.query.formats.pam import PAM, SU
from replicad.query.formats.parsed import MAX_PARSED_BYTES
from replicad.query.formats.sshd import SSHD, SSHD_SIGNATURE
from replicad.query.formats.sudo import SUDO
from replicad.query.formats.web_errors import WEB_ERROR
from replicad.query.scanning import matches_in

_FORMATS = frozenset({ACCESS, AUDITD, PAM, SSHD, SU, SUDO, WEB_ERROR})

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
_SSHD_MESSAGE = re.compile(SSHD_SIGNATURE.encode())


def has_unparsed_message(payload: bytes, formats: Set[str]) -> bool:
    """Return whether the payload appears to contain a known message that is not among the parsed ``formats``."""
    payload = payload[:MAX_PARSED_BYTES]
    if not _FORMATS.isdisjoint(formats):
        # sudo-rs takes its syslog tag from argv[0], so a user can disguise an entry as any other message.
        return SUDO not in formats and _SUDO_MESSAGE.search(payload) is not None
    return bool(_MESSAGE.search(payload) or (_SSHD_WORD.search(payload) and any(matches_in(_SSHD_MESSAGE, payload))))
