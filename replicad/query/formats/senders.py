"""Determine which program wrote a message, and therefore whether it can be an authentication or audit event.

Any local user can run ``logger -t sshd``. A syslog file gives no way to detect this, but journald adds fields that the
sender cannot choose (see "Trusted journal fields" in systemd.journal-fields(7)).
"""

from __future__ import annotations

from typing import NamedTuple

from replicad.query.formats.parsed import Fields
from replicad.query.formats.sshd import SSHD_PROGRAMS

JOURNAL_AUDIT = "audit"  # stands for the kernel's audit socket
AUDIT_PROGRAMS = ("kernel", "auditd", "audispd", "audisp-syslog")

_JOURNAL_FIELDS = ("__CURSOR", "__REALTIME_TIMESTAMP", "_TRANSPORT", "_UID", "_COMM", "_EXE", "SYSLOG_IDENTIFIER")
#: Where shippers put the syslog tag: syslog-ng, rsyslog, Vector and Fluent Bit.
_PROGRAM_FIELDS = ("PROGRAM", "program", "programname", "appname", "ident")
#: Running as root is not enough, because programs such as dockerd relay the output of untrusted processes.
_ROOT_PROGRAMS = frozenset(
    {*SSHD_PROGRAMS, *AUDIT_PROGRAMS, "sudo", "su", "runuser", "login", "passwd", "chpasswd", "cron", "crond"}
    | {"(systemd)", "(sd-pam)", "gdm-session-wor", "lightdm", "sddm-helper"}
)
#: These log under the ID of the user who runs them.
_SETUID_PATHS = frozenset(
    f"{directory}/{name}"
    for directory in ("/usr/bin", "/bin", "/usr/lib/cargo/bin")
    for name in ("sudo", "sudo.ws", "su", "passwd")
)


class Sender(NamedTuple):
    """The origin of a message.

    Attributes:
        program: The program's name, or "" if it is unknown or not trusted.
        is_journal: Whether the message is inside a journal entry, so that its own claims about its origin are ignored.
        claimed_program: The sender's own claim, if journald could neither confirm nor refute it.
    """

    program: str = ""
    is_journal: bool = False
    claimed_program: str = ""


def sender_of(envelope: Fields) -> Sender:
    """Return the sender of the message in a JSON envelope."""
    if envelope.keys().isdisjoint(_JOURNAL_FIELDS):
        return Sender(next((envelope[name][0] for name in _PROGRAM_FIELDS if name in envelope), ""))
    if program := _verified_program(envelope):
        return Sender(program, is_journal=True)
    # journald reads these fields from /proc, so they are missing if the process has already exited.
    has_exited = "_EXE" not in envelope and _only(envelope, "_COMM") in ("", "sudo", "su")
    return Sender(is_journal=True, claimed_program=_only(envelope, "SYSLOG_IDENTIFIER") if has_exited else "")


def _verified_program(entry: Fields) -> str:
    transport = _only(entry, "_TRANSPORT")
    if transport in (JOURNAL_AUDIT, "kernel"):
        return transport
    if transport == "stdout":  # a user can connect sudo's output to the journal, and choose its password prompt
        return ""
    path = _only(entry, "_EXE").removesuffix(" (deleted)")
    if path in _SETUID_PATHS:
        return path.rpartition("/")[2].removesuffix(".ws")
    if _only(entry, "_UID") != "0":
        return ""
    program = _only(entry, "_COMM")
    # sshd often exits right after logging. The user and process IDs are still known, because they come from the socket.
    if "_COMM" not in entry and "_PID" in entry and entry["_PID"] == entry.get("SYSLOG_PID"):
        program = _only(entry, "SYSLOG_IDENTIFIER").lower()
    return program if program in _ROOT_PROGRAMS else ""


def _only(entry: Fields, name: str) -> str:
    values = entry.get(name, ())
    return values[0] if len(values) == 1 else ""
