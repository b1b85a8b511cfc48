"""Log records with fields in the systemd journal, as in ``journalctl -u replicad PEER=node-2``.

python3-systemd sends them. See systemd.journal-fields(7) for the standard fields.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping
from typing import TextIO

from replicad.process.events import EVENTS

Send = Callable[..., object]  # sendv("NAME=value", ...)

_PRIORITIES = {"DEBUG": 7, "INFO": 6, "WARNING": 4, "ERROR": 3}  # of syslog(3)
_CRITICAL = 2


def is_journal(stream: TextIO, env: Mapping[str, str] = os.environ) -> bool:
    """Return whether ``stream`` is connected to the journal.

    systemd puts the device and inode of that connection into JOURNAL_STREAM, see systemd.exec(5).
    """
    try:
        status = os.fstat(stream.fileno())
    except (OSError, ValueError):  # closed, or not a file
        return False
    return env.get("JOURNAL_STREAM", "") == f"{status.st_dev}:{status.st_ino}"


def native_send() -> Send | None:
    """Return the function that sends fields to the journal, or None if python3-systemd is not installed."""
    try:
        from systemd import journal  # noqa: PLC0415 - optional
    except ImportError:
        return None
    send: Send = journal.sendv
    return send


def journal_fields(
    record: logging.LogRecord, message: str, values: Mapping[str, object], program: str = "replicad"
) -> list[str]:
    """Return the record as NAME=value texts. ``values`` are the event's own fields, of which None is left out."""
    event: str = getattr(record, "replicad_event", "library")  # only our own Logger sets the attribute
    fields = {
        "MESSAGE": message,
        "PRIORITY": _CRITICAL if event == "fatal" else _PRIORITIES.get(record.levelname, _PRIORITIES["ERROR"]),
        "SYSLOG_IDENTIFIER": program,
        "EVENT": event,
        "LOGGER": record.name,
    }
    if event in EVENTS:
        fields["MESSAGE_ID"] = EVENTS[event].message_id
    for name, value in values.items():
        if value is not None:
            fields[name.upper()] = str(value).lower() if isinstance(value, bool) else value
    return [f"{name}={value}" for name, value in fields.items()]
