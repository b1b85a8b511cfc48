"""Tests for logging to the systemd journal: detection, entry fields and the fallback to plain text."""

from __future__ import annotations

import ast
import io
import logging
import os
import re
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

import pytest

import replicad
from replicad.core.effects import State
from replicad.core.health import Reason
from replicad.process import journal
from replicad.process.events import EVENTS
from replicad.process.journal import is_journal, journal_fields
from replicad.process.logger import get_logger, set_up_logging

PACKAGE = Path(replicad.__file__).parent
SOURCES = sorted(PACKAGE.rglob("*.py"))


def record(level: int = logging.INFO, event: str | None = "peer_lost", **fields: object) -> logging.LogRecord:
    made = logging.LogRecord("replicad.server.daemon.node", level, "", 0, "the text", None, None)
    if event is not None:
        made.replicad_event, made.replicad_fields = event, fields
    return made


# --- detection --------------------------------------------------------------------------------------------------


def test_the_journal_is_detected_by_device_and_inode_of_the_stream(tmp_path: Path) -> None:
    with (tmp_path / "stderr").open("w") as stream, (tmp_path / "other").open("w") as other:
        status = os.fstat(stream.fileno())
        env = {"JOURNAL_STREAM": f"{status.st_dev}:{status.st_ino}"}
        assert is_journal(stream, env)
        assert not is_journal(other, env), "it was redirected since"
        assert not is_journal(stream, {})
        for odd in ("", ":", "x:y", f"{status.st_dev}", f"{status.st_dev}:"):
            assert not is_journal(stream, {"JOURNAL_STREAM": odd})
    assert not is_journal(stream, env), "it is closed"
    assert not is_journal(io.StringIO(), env)


# --- fields -----------------------------------------------------------------------------------------------------


def test_a_record_has_uppercase_fields_and_its_event_id() -> None:
    fields = journal_fields(
        record(peer="node-2", epoch=3, size=10), "event=peer_lost ...", {"peer": "node-2", "epoch": 3}
    )
    assert fields == [
        "MESSAGE=event=peer_lost ...",
        "PRIORITY=6",
        "SYSLOG_IDENTIFIER=replicad",
        "EVENT=peer_lost",
        "LOGGER=replicad.server.daemon.node",
        f"MESSAGE_ID={EVENTS['peer_lost'].message_id}",
        "PEER=node-2",
        "EPOCH=3",
    ]


@pytest.mark.parametrize(
    ("level", "event", "priority"),
    [
        (logging.DEBUG, "peer_lost", 7),
        (logging.INFO, "peer_lost", 6),
        (logging.WARNING, "peer_lost", 4),
        (logging.ERROR, "peer_lost", 3),
        (logging.CRITICAL, None, 3),
        (logging.ERROR, "fatal", 2),
    ],
)
def test_priorities_follow_syslog(level: int, event: str | None, priority: int) -> None:
    assert f"PRIORITY={priority}" in journal_fields(record(level, event), "", {})


def test_none_is_omitted_and_a_flag_is_true_or_false() -> None:
    assert journal_fields(record(), "text", {"none": None, "up": True})[6:] == ["UP=true"]
    assert "SYSLOG_IDENTIFIER=replicad-gateway" in journal_fields(record(), "text", {}, "replicad-gateway")


# --- the native protocol ----------------------------------------------------------------------------------------

LOG = get_logger("replicad.test")


@pytest.fixture
def stderr(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Set up logging as under systemd, and yield the file that stands in for standard error."""
    monkeypatch.chdir(tmp_path)  # an absolute path could be too long for a socket
    monkeypatch.setattr(journal, "SOCKET_PATH", "socket")
    monkeypatch.setattr(logging.root, "handlers", [])
    levels = {logger: logger.level for logger in (logging.root, logging.getLogger("replicad"))}
    path = tmp_path / "stderr"
    with path.open("w") as stream:
        status = path.stat()
        monkeypatch.setenv("JOURNAL_STREAM", f"{status.st_dev}:{status.st_ino}")
        set_up_logging(stream=stream)
        yield path
    for logger, level in levels.items():
        logger.setLevel(level)
    logging.captureWarnings(False)


@contextmanager
def journald() -> Iterator[socket.socket]:
    Path(journal.SOCKET_PATH).unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.bind(journal.SOCKET_PATH)
        server.setblocking(False)
        yield server


def receive_entry(server: socket.socket) -> dict[str, str]:
    datagram = io.BytesIO(server.recv(1 << 20))
    fields = {}
    while name := datagram.readline():
        (size,) = struct.unpack("<Q", datagram.read(8))
        fields[name.decode().removesuffix("\n")] = datagram.read(size).decode()
        assert datagram.read(1) == b"\n"
    return fields


def test_entry_is_sent_as_one_datagram(stderr: Path) -> None:
    with journald() as server:
        LOG.warning("peer_lost", "gone", peer="n\n2", root=b"\x01\x02", config=object())  # type: ignore[arg-type]
        assert receive_entry(server) == {
            "MESSAGE": 'event=peer_lost peer="n\\n2" root=0102 config=<object> msg=gone',
            "PRIORITY": "4",
            "SYSLOG_IDENTIFIER": "replicad",
            "EVENT": "peer_lost",
            "LOGGER": "replicad.test",
            "MESSAGE_ID": EVENTS["peer_lost"].message_id,
            "PEER": "n\n2",
            "ROOT": "0102",
            "CONFIG": "<object>",
        }
    assert stderr.read_text() == ""


def test_invalid_unicode_is_escaped(stderr: Path) -> None:
    with journald() as server:
        LOG.info("starting", path="é\udcff")
        assert receive_entry(server)["PATH"] == "é\\udcff"


def test_stderr_is_used_only_while_journald_is_down(stderr: Path) -> None:
    for outage in ("absent", "stopped"):
        LOG.info("starting", outage)
        with journald() as server:
            LOG.info("starting", "running")
            assert receive_entry(server)["MESSAGE"] == "event=starting msg=running"
    assert re.findall(r"time=\S+ level=info event=starting msg=(.+)", stderr.read_text()) == ["absent", "stopped"]


def test_oversized_entry_goes_to_stderr(stderr: Path) -> None:
    # The kernel doubles the requested buffer size, but each value is also sent twice: as a field and in MESSAGE.
    fields = {f"field_{number}": "x" * 4096 for number in range(journal.SEND_BUFFER_BYTES // 4096)}
    with journald():
        LOG.info("starting", "large", **fields)
    assert stderr.read_text().endswith(" msg=large\n")


# --- the catalogue ----------------------------------------------------------------------------------------------


#: Fields that each line or each journal entry has of its own.
RESERVED = {"time", "level", "event", "msg", "logger", "exception", "message", "message_id", "priority"}


#: Events whose call has no literal name. All are warnings or errors.
COMPUTED = set(map(str, Reason)) | {"library", "fatal", "another_instance", "removed", "no_majority"}


@cache
def logged_events() -> dict[str, set[str]]:
    """Every event that the package logs, with its levels: LogEvent(level, event, ...) and log.info(event, ...).

    A level that is not a literal is given as its source text.
    """
    found: dict[str, set[str]] = {}
    for source in SOURCES:
        for node in ast.walk(ast.parse(source.read_text())):
            if not isinstance(node, ast.Call) or len(node.args) < 1:
                continue
            function = node.func
            if isinstance(function, ast.Name) and function.id == "LogEvent":
                level, event = ast.unparse(node.args[0]).strip("'"), node.args[1]
            elif (
                isinstance(function, ast.Attribute)
                and function.attr in ("debug", "info", "warning", "error")
                and isinstance(function.value, ast.Attribute | ast.Name)
                and ast.unparse(function.value).endswith(("_log", ".logger", "._logger", "journal"))
            ):
                level, event = function.attr, node.args[0]
            else:
                continue
            if isinstance(event, ast.Constant):
                found.setdefault(str(event.value), set()).add(level)
            names = {keyword.arg for keyword in node.keywords}
            names |= {key.value for each in node.args if isinstance(each, ast.Dict) for key in each.keys}  # type: ignore[union-attr]
            assert not names & RESERVED, f"{source}:{node.lineno}: the field has a reserved name"
    return found


@pytest.mark.extended
def test_every_warning_and_error_is_documented() -> None:
    page = (PACKAGE.parent / "docs/reference/logged-warnings.md").read_text()
    explained = {event for cell in re.findall(r"(?m)^\| (.+?) \|", page) for event in re.findall(r"`([\w-]+)`", cell)}
    problems = {event for event, levels in logged_events().items() if levels - {"debug", "info"}}
    assert {"fork", "campaign_started", "unauthorized"} <= problems
    assert (problems | COMPUTED | {State.READ_ONLY.value, State.DEPOSED.value}) - explained == set()


@pytest.mark.extended
def test_every_logged_event_has_a_unique_id() -> None:
    states = {
        state.value for state in (State.OPEN, State.READ_ONLY, State.DEPOSED, State.HANDING_OVER)
    }  # a LogEvent's event is the state
    assert logged_events().keys() | states | COMPUTED == EVENTS.keys()
    ids = [kind.message_id for kind in EVENTS.values()]
    assert len(set(ids)) == len(ids)
    assert all(re.fullmatch("[0-9a-f]{32}", each) for each in ids)
    assert all(kind.meaning.endswith(".") for kind in EVENTS.values())
