"""Files for the tests of `replicad-cli import`."""

from __future__ import annotations

import gzip
import json
import os
import sqlite3
from contextlib import closing
from datetime import UTC, date, datetime
from pathlib import Path

NOW = "now"
TIME = "2025-03-14T09:30:00Z"
TRAIL = [{"eventID": f"e-{number}", "eventTime": TIME, "eventName": "GetSecretValue"} for number in range(3)]


def ssh(*timestamps: str) -> str:
    """Return a failed login for each timestamp."""
    return "".join(
        f"{timestamp} web-1 sshd[{number}]: Failed password for root from 192.0.2.7 port 4022 ssh2\n"
        for number, timestamp in enumerate(timestamps)
    )


def write(path: Path, content: object, modified: str = "2025-03-15") -> None:
    """Write bytes, text or a JSON value, compressed if the name says so. ``modified`` is NOW or in ISO 8601."""
    text = content if isinstance(content, bytes | str) else json.dumps(content)
    data = text.encode() if isinstance(text, str) else text
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(gzip.compress(data) if path.suffix == ".gz" else data)
    if modified != NOW:
        os.utime(path, (datetime.fromisoformat(modified).replace(tzinfo=UTC).timestamp(),) * 2)


def trail_key(day: date, name: str, *, account: str = "111122223333", region: str = "eu-central-1") -> str:
    """Return the key under which CloudTrail would deliver a file."""
    return f"AWSLogs/{account}/CloudTrail/{region}/{day:%Y/%m/%d}/{account}_CloudTrail_{region}_{name}.json.gz"


def trail_file(*event_ids: str) -> bytes:
    """Return a CloudTrail file with these events."""
    events = [{**TRAIL[0], "eventID": event_id} for event_id in event_ids]
    return gzip.compress(json.dumps({"Records": events}).encode(), mtime=0)


def pass_a_day(state: Path) -> None:
    """Make a scheduled import's last full listing a day old."""
    with closing(sqlite3.connect(next(state.glob("*.db")))) as database, database:
        database.execute("UPDATE runs SET fully_listed_s = fully_listed_s - 86400")
