"""Determine which program wrote a message, and therefore whether it can be an authentication or audit event.

Any local user can run ``logger -t sshd``. A syslog file gives no way to detect this, but journald adds fields that the
sender cannot choose (see "Trusted journal fields" in systemd.journal-fields(7)).
"""

from __future__ import annotations

from typing import NamedTuple

from replicad.query.formats.parsed import Fields

JOURNAL_AUDIT = "audit"  # stands for the kernel's audit socket
AUDIT_PROGRAMS = ("kernel", "auditd", "audispd", "audisp-syslog")
#: These change accounts and groups. Any of their messages that no parser knows is marked as unparsed.
ACCOUNT_PROGRAMS = frozenset(
    {"useradd", "usermod", "userdel", "groupadd", "groupmod", "groupdel", "groupmems", "gpasswd", "newusers"}
    | {"adduser", "deluser", "addgroup", "delgroup", "passwd", "chpasswd", "chgpasswd", "chage", "chfn", "chsh"}
)

_JOURNAL_FIELDS = ("__CURSOR", "__REALTIME_TIMESTAMP", "_TRANSPORT", "_UID", "_COMM", "_EXE", "SYSLOG_IDENTIFIER")
#: Where shippers put the syslog tag.
_PROGRAM_FIELDS = (
    *("PROGRAM", "program"),  # syslog-ng and Logstash
    *("programname", "app-name", "syslogtag", "syslog-tag"),  # rsyslog
    *("appname", "attributes.appname", "ident"),  # Vector, OpenTelemetry and Fluent Bit
    *("log.syslog.appname", "process.name"),  # Filebeat
)
_ALIASES = {
    "sshd-session": "sshd",
    "sshd-auth": "sshd",
    "sshd.pam": "sshd",  # Alpine
    "sudo-rs": "sudo",
    "sudo.ws": "sudo",
    "sudoedit": "sudo",
    "su-rs": "su",
}
#: Running as root is not enough, because programs such as dockerd relay the output of untrusted processes.
_ROOT_PROGRAMS = frozenset(
    {*AUDIT_PROGRAMS, "sshd", "sudo", "su", "runuser", "login", "passwd", "chpasswd", "cron", "crond"}
    | {"atd", "(systemd)", "(sd-pam)", "gdm-session-wor", "lightdm", "sddm-helper"}
    | {"useradd", "usermod", "userdel", "groupadd", "groupmod", "groupdel", "gpasswd", "chage"}
)
#: These log under the ID of the user who runs them.
_SETUID_PATHS = frozenset(
    f"{directory}/{name}"
    for directory in ("/usr/bin", "/bin", "/usr/lib/cargo/bin")
    for name in ("sudo", "sudo.ws", "sudo-rs", "su", "su-rs", "passwd", "gpasswd", "chage")
)


class Sender(NamedTuple):
    """The origin of a message.

    Attributes:
        program: The program's name, or "" if it is unknown or not trusted.
        is_journal: Whether the message is inside a journal entry, so that its own claims about its origin are ignored.
        claimed_program: The sender's own claim, if journald could neither confirm nor refute it, or if it is one of
            ACCOUNT_PROGRAMS. It yields no fields, and can only mark the message as unparsed.
        is_default: Whether ``program`` comes from the record's headers, and applies only if the line names none.
        is_quoted: Whether the line is inside a message of another program, which may be logging a client's input.
        repetitions: The number of identical messages that rsyslog collapsed into this one.
    """

    program: str = ""
    is_journal: bool = False
    claimed_program: str = ""
    is_default: bool = False
    is_quoted: bool = False
    repetitions: str = "1"

    def of_line(self, tag: str) -> Sender:
        """Return the sender of a line inside this sender's message. ``tag`` is the program that it names, if any."""
        if self.is_journal:
            return Sender(is_journal=True)
        if not tag:
            return self
        program = program_name(tag)
        is_quoted = self.is_quoted or not (self.is_default or self.program in ("", program))
        return Sender(program, is_quoted=is_quoted, repetitions=self.repetitions)

    def of_envelope(self, envelope: Fields) -> Sender:
        """Return the sender of the message in a JSON envelope."""
        if self.is_journal or envelope.keys().isdisjoint(_JOURNAL_FIELDS):
            return self.of_line(next((envelope[name][0] for name in _PROGRAM_FIELDS if name in envelope), ""))
        if program := _verified_program(envelope):
            return Sender(program, is_journal=True, is_quoted=self.of_line(program).is_quoted)
        # journald reads these fields from /proc, so they are missing if the process has already exited.
        has_exited = "_EXE" not in envelope and program_name(_only(envelope, "_COMM")) in ("", "sudo", "su")
        claim = program_name(_only(envelope, "SYSLOG_IDENTIFIER"))
        return Sender(is_journal=True, claimed_program=claim if has_exited or claim in ACCOUNT_PROGRAMS else "")


def program_name(tag: str) -> str:
    """Return the usual name of the program with this syslog tag or path, such as "sshd" for "sshd-session[7]:"."""
    name = tag.partition("[")[0].removesuffix(":").rpartition("/")[2]
    return _ALIASES.get(name, name)


def _verified_program(entry: Fields) -> str:
    transport = _only(entry, "_TRANSPORT")
    if transport in (JOURNAL_AUDIT, "kernel"):
        return transport
    if transport == "stdout":  # a user can connect sudo's output to the journal, and choose its password prompt
        return ""
    path = _only(entry, "_EXE").removesuffix(" (deleted)")
    if path in _SETUID_PATHS:
        return program_name(path)
    if _only(entry, "_UID") != "0":
        return ""
    program = _only(entry, "_COMM")
    # sshd often exits right after logging. The user and process IDs are still known, because they come from the socket.
    if "_COMM" not in entry and "_PID" in entry and entry["_PID"] == entry.get("SYSLOG_PID"):
        program = _only(entry, "SYSLOG_IDENTIFIER").lower()
    program = _ALIASES.get(program, program)
    return program if program in _ROOT_PROGRAMS else ""


def _only(entry: Fields, name: str) -> str:
    values = entry.get(name, ())
    return values[0] if len(values) == 1 else ""
