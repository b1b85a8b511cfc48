"""Structured logging to the systemd journal, which allows queries such as ``journalctl -u replicad PEER=node-2``.

Each entry is sent as one datagram in journald's native protocol (https://systemd.io/JOURNAL_NATIVE_PROTOCOL/). See
systemd.journal-fields(7) for the standard fields.
"""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Iterable, Mapping
from functools import cache
from typing import TextIO

from replicad.process.events import EVENTS

SOCKET_PATH = "/run/systemd/journal/socket"
SEND_BUFFER_BYTES = 8 << 20  # as in libsystemd; the kernel caps it, by default at about 400 KiB

_PRIORITIES = {"DEBUG": 7, "INFO": 6, "WARNING": 4, "ERROR": 3}  # see syslog(3)
_CRITICAL = 2


def is_journal(stream: TextIO, env: Mapping[str, str] = os.environ) -> bool:
    """Return whether ``stream`` is connected to the journal.

    systemd sets JOURNAL_STREAM to the connection's device and inode numbers; see systemd.exec(5).
    """
    try:
        status = os.fstat(stream.fileno())
    except (OSError, ValueError):  # closed, or not a file
        return False
    return env.get("JOURNAL_STREAM", "") == f"{status.st_dev}:{status.st_ino}"


@cache
def _socket() -> socket.socket:
    """Return the shared journal socket. It stays open so that logging still works when file descriptors run out."""
    sender = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    sender.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
    return sender


def send_entry(fields: Iterable[str]) -> bool:
    """Send NAME=value fields as one journal entry.

    Returns False if journald is unreachable or the entry is too large for a datagram.
    """
    entry = bytearray()
    for field in fields:
        name, _, value = field.encode(errors="backslashreplace").partition(b"=")
        # The length-prefixed form keeps a newline in a value from starting another field.
        entry += name + b"\n" + len(value).to_bytes(8, "little") + value + b"\n"
    try:
        _socket().sendto(entry, SOCKET_PATH)  # unconnected, so it survives a restart of journald
    except OSError:
        return False
    return True


def journal_fields(
    record: logging.LogRecord, message: str, values: Mapping[str, object], program: str = "replicad"
) -> list[str]:
    """Convert a log record to NAME=value strings. ``values`` holds the event's fields; None values are omitted."""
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
