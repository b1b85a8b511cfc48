"""Parse sudo's command log, which is described under "Event logging" in sudoers(5), and that of sudo-rs."""

from __future__ import annotations

import re

from replicad.query.formats.parsed import Parsed, fields_from

SUDO = "sudo"
COMPUTED_FIELDS = ("event.action", "event.outcome")

_KEYS = ("HOST", "TTY", "CHROOT", "PWD", "USER", "GROUP", "TSID", "ENV")  # in the order in which sudo writes them
_VALUE = rf"(?>.*?(?= ; (?:{'|'.join(_KEYS)}|COMMAND)=))"
#: The reason for a rejection can contain the user's input, as in "unknown user a=b".
_START = re.compile(
    rf"(?P<user>[^:\n]{{1,256}}) : ++(?:(?P<continued>\(command continued\))|(?![A-Z_]++=)(?P<reason>{_VALUE}) ; )?"
)
_DETAILS = re.compile("".join(rf"(?:{key}=(?P<{key}>{_VALUE}) ; )?" for key in _KEYS) + "COMMAND=(?P<COMMAND>.*+)")
_SPLIT_MARKER = "[...]"  # sudo-rs puts this on both sides of each break in a long entry
#: With log_exit_status, sudo repeats the entry with this suffix. A user can also pass it as arguments.
_EXIT_STATUS = re.compile(r" ; (?:EXIT|SIGNAL)=\w++\Z")


def parse_sudo(text: str) -> Parsed:
    """Return the fields of an accepted or rejected command. Other messages have at most a user name."""
    start = _START.match(text)
    if start is None or text.startswith(_SPLIT_MARKER):
        return Parsed(SUDO, is_complete=not _is_part_of_entry(text))
    fields = fields_from({"user.name": start["user"]})
    if start["continued"]:  # sudo splits long entries into several messages
        return Parsed(SUDO, standard=fields, is_complete=False)
    if not text.startswith(tuple(f"{key}=" for key in _KEYS), start.end()):
        return Parsed(SUDO, standard=fields, is_complete=not _is_part_of_entry(text))
    reason = start["reason"]
    outcome = "failure" if reason else "success"
    fields |= fields_from({"event.action": "sudo", "event.outcome": outcome, "event.reason": reason})
    details = _DETAILS.fullmatch(text, start.end())
    # In a split entry, the real USER and COMMAND may be in the next part.
    if details is None or text.endswith(_SPLIT_MARKER) or _may_be_forged(details):
        return Parsed(SUDO, standard=fields, is_complete=False)
    fields |= fields_from({**details.groupdict(), "user.effective.name": details["USER"]})
    return Parsed(SUDO, standard=fields, is_complete=not _EXIT_STATUS.search(text))


def _is_part_of_entry(text: str) -> bool:
    return _SPLIT_MARKER in text or "COMMAND=" in text


def _may_be_forged(details: re.Match[str]) -> bool:
    """Return whether the apparent command could be part of the working directory or an environment variable.

    sudo does not escape its separator, so a user can run it in a directory named "x ; USER=nobody ; COMMAND=ls".
    """
    before_last, has_other_command, _ = details["COMMAND"].rpartition(" ; COMMAND=")
    return bool(has_other_command) and (" ; USER=" in before_last or details["ENV"] is not None)
