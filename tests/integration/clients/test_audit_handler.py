"""Tests for AuditHandler with a real cluster. See test_forking.py for its use under gunicorn and Celery."""

from __future__ import annotations

import json
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from datetime import datetime
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest
from cryptography.fernet import Fernet

from replicad.client import Applied, Client, Encryption, IdConflict, TooLarge, Unauthorized, Unavailable
from replicad.client.ids import PROCESS_IDS
from replicad.dev import DevCluster
from replicad.logging import AuditHandler, SpoolError
from replicad.logging.handler import HandlerLimits
from replicad.logging.spool import LogMessage, MissingKey, decode_entry, encode_entry
from tests.support.host import Host, host_of
from tests.support.logging_programs import SPOOL_KEY
from tests.support.waiting import PATIENCE_S, eventually_true

NOBODY = "127.0.0.1:1"
TOO_LARGE = "x" * (2 << 20)


class Handler(AuditHandler):
    """Records the errors that handleError gets."""

    def __init__(self, *arguments: Any, limits: HandlerLimits | None = None, **options: Any) -> None:
        self._limits = limits or HandlerLimits()
        self.errors: list[tuple[type[BaseException] | None, str]] = []
        super().__init__(*arguments, **options)
        self.logger = logging.Logger("audit")
        self.logger.addHandler(self)

    def handleError(self, record: logging.LogRecord) -> None:
        self.errors.append((sys.exc_info()[0], record.getMessage()))


NewHandler = Callable[..., Handler]


@pytest.fixture
def host(cluster: DevCluster, tmp_path: Path) -> Iterator[Host]:
    with host_of(cluster, tmp_path) as made:
        yield made


@pytest.fixture
def spool(tmp_path: Path) -> Path:
    return tmp_path / "spool"


@pytest.fixture
def new_handler(host: Host, spool: Path) -> Iterator[NewHandler]:
    made: list[Handler] = []

    def new(addresses: str = host.env["REPLICAD_ADDRESS"], **options: Any) -> Handler:
        defaults: dict[str, Any] = {"token": host.env["AUTH_TOKEN"], "spool": spool, "timeout_s": PATIENCE_S}
        made.append(Handler(addresses, **defaults | options))
        return made[-1]

    yield new
    for each in made:
        each.close()


def wait_until_sent(spool: Path) -> None:
    eventually_true(lambda: not spooled(spool), what="the spool is empty")


def spooled(spool: Path) -> bytes:
    try:
        return b"".join(path.read_bytes() for path in sorted(spool.iterdir()))
    except FileNotFoundError:
        return spooled(spool)


def test_records_are_posted_in_order_and_a_too_large_one_is_dropped(
    host: Host, new_handler: NewHandler, spool: Path
) -> None:
    handler = new_handler(headers={"app": "shop"})
    handler.setFormatter(logging.Formatter("%(levelname)s %(message)s"))
    for text in ("before", TOO_LARGE, "after \udcff"):
        handler.logger.info("%s", text)
    wait_until_sent(spool)
    first, second = host.records()
    assert (first.text, second.text) == ("INFO before", "INFO after \\udcff")
    headers = dict(first.headers)
    assert datetime.fromisoformat(headers.pop("time")).timestamp() <= first.time_ms / 1000 + 1
    assert headers == {"app": "shop", "logger": "audit", "level": "INFO"}
    assert (handler.dropped, handler.errors) == (1, [(TooLarge, f"INFO {TOO_LARGE}"[:200])])
    assert spool.stat().st_mode & 0o777 == 0o700

    handler.close()  # as logging.config does with handlers that stay in use
    handler.logger.info("again")
    eventually_true(lambda: host.records()[-1].text == "INFO again", what="the record is posted")


def test_a_full_spool_drops_and_reports_and_the_next_handler_sends_the_rest(
    host: Host, new_handler: NewHandler, spool: Path
) -> None:
    handler = new_handler(NOBODY, max_bytes=1000, timeout_s=0.1)
    texts = [f"record {number}" for number in range(10)]
    for text in texts:
        handler.logger.info(text)
    kept = spooled(spool).count(b"\n")
    assert 0 < kept == 10 - handler.dropped < 10
    assert handler.errors == [(SpoolError, text) for text in texts[kept:]]
    new_handler(limits=HandlerLimits(search_interval_s=0.05))
    handler.close()
    wait_until_sent(spool)
    assert [record.text for record in host.records()] == texts[:kept]


def test_a_wrong_token_is_reported_and_loses_nothing(
    new_handler: NewHandler, spool: Path, caplog: pytest.LogCaptureFixture
) -> None:
    handler = new_handler(token="a-token-that-no-node-knows")
    handler.logger.info("kept")
    eventually_true(lambda: handler.errors, what="the error is reported")
    handler.close()
    assert ([kind for kind, _ in handler.errors], handler.dropped) == ([Unauthorized], 0)
    assert b'"kept"' in spooled(spool)
    assert f"unsent log records remain in {spool} " in caplog.text


def test_a_record_whose_id_another_writer_took_gets_a_new_id(host: Host, new_handler: NewHandler, spool: Path) -> None:
    taken = PROCESS_IDS.one()
    with Client(host.env["REPLICAD_ADDRESS"], token=host.env["AUTH_TOKEN"], timeout_s=PATIENCE_S) as thief:
        thief.post("thief", id=taken)
    spool.mkdir()
    (spool / "left.spool").write_bytes(2 * encode_entry(LogMessage("evidence", taken, {})))  # as if it is retried
    handler = new_handler()
    wait_until_sent(spool)
    _, record = host.records()
    assert (record.text, handler.dropped) == ("evidence", 0)
    assert set(handler.errors) == {(IdConflict, f"ID {taken} is used by another message; posting as {record.id}")}


def test_an_encrypted_spool_waits_for_a_handler_with_its_key(host: Host, new_handler: NewHandler, spool: Path) -> None:
    old_key, new_key = Fernet.generate_key(), Fernet.generate_key()
    offline = new_handler(NOBODY, timeout_s=0.1, encryption=Encryption(old_key))
    offline.logger.info("card 4111", extra={"owner": "holder-17"})
    offline.close()
    content = spooled(spool)
    assert content.count(b"\n") == 1
    assert not any(secret in content for secret in (b"card 4111", b"holder-17"))
    assert not list(spool.glob("*.spool")), "which release 0.9 would discard as corrupt"

    limits = HandlerLimits(search_interval_s=0.05)
    for encryption in (None, Encryption(new_key)):
        stranger = new_handler(encryption=encryption, limits=limits)
        eventually_true(partial(getattr, stranger, "errors"), what="the file is reported")
        stranger.close()
        assert ([kind for kind, _ in stranger.errors], stranger.dropped, spooled(spool)) == ([MissingKey], 0, content)

    entry = decode_entry(content, Encryption(old_key))
    assert entry is not None
    with Client(host.env["REPLICAD_ADDRESS"], token=host.env["AUTH_TOKEN"], timeout_s=PATIENCE_S) as thief:
        thief.post("thief", id=entry.id)
    (spool / "plain.spool").write_bytes(encode_entry(LogMessage("not encrypted yet", PROCESS_IDS.one(), {})))
    keys = Encryption([new_key, old_key])
    new_handler(encryption=keys)
    wait_until_sent(spool)
    _, *records = host.records()
    assert all(record.encrypted for record in records)
    assert [keys.open(record).text for record in records] == [entry.payload, "not encrypted yet"]


def test_a_strict_handler_waits_and_raises(host: Host, new_handler: NewHandler) -> None:
    handler = new_handler(strict=True, spool=None)
    handler.logger.info("strict")
    assert [record.text for record in host.records()] == ["strict"]
    with pytest.raises(TooLarge):
        handler.logger.info(TOO_LARGE)

    away = new_handler(NOBODY, strict=True, spool=None, timeout_s=0.1)
    logging.root.addHandler(away)  # gets the client's warning, in the client's thread
    try:
        with pytest.raises(Unavailable) as caught:
            away.logger.info("lost")
    finally:
        logging.root.removeHandler(away)
    assert caught.value.applied is Applied.NO


#: Logs to the root logger, which also gets the records of the library and of gRPC.
CONFIGURED = """
import logging.config, os, signal
logging.config.dictConfig({
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"audit": {"class": "replicad.logging.AuditHandler", "spool": "spool", "timeout_s": %s}},
    "root": {"handlers": ["audit"], "level": "DEBUG"},
})
"""


def test_a_hanging_cluster_blocks_no_program_and_the_next_run_sends_the_spool(
    host: Host, cluster: DevCluster, new_handler: NewHandler, spool: Path
) -> None:
    for node in cluster.nodes:
        cluster.send_signal(node.name, signal.SIGSTOP)
    assert "unsent log records" in host.run("-c", CONFIGURED % "float('inf')" + "logging.info('exits')").stderr
    killed = (
        "import threading\n"
        "warned = threading.Event()\n"
        "watcher = logging.Handler()\n"
        "watcher.emit = lambda record: record.name == 'replicad.client' and warned.set()\n"
        "logging.root.addHandler(watcher)\n"
        "logging.info('parent')\n"
        "warned.wait()\n"
        "if os.fork() == 0:\n"
        "    logging.info('child')\n"
        "    os.kill(os.getpid(), signal.SIGKILL)\n"
        "os.wait()\n"
        "os._exit(0)\n"
    )
    host.run("-c", CONFIGURED % 0.1 + killed)
    for node in cluster.nodes:
        cluster.send_signal(node.name, signal.SIGCONT)

    paths = sorted(spool.iterdir())
    messages = [decode_entry(path.read_bytes()) for path in paths]
    assert [message and message.payload for message in messages] == ["exits", "parent", "child"]
    last = encode_entry(LogMessage("after the damage", f"{paths[0].stem}-last", {}))
    # Four entries: already sent, corrupt, valid and torn.
    paths[-1].write_bytes(spooled(spool) + b"x" + last + last + last[:-5])

    handler = new_handler()
    eventually_true(lambda: not any(spool.iterdir()), what="the files are deleted")
    records = host.records()
    assert [record.text for record in records] == ["exits", "parent", "child", "after the damage"]
    assert [record.id for record in records[:3]] == [message and message.id for message in messages]
    assert (handler.dropped, [kind for kind, _ in handler.errors]) == (1, [SpoolError])


PROGRAMS = "tests.support.logging_programs"


@pytest.mark.parametrize(
    "program",
    [
        *(f"{name} {mode}" for name in ("at_each_line", "garbage") for mode in ("spool", "strict")),
        "signals spool",
        "reconfigured",
        "patched gevent first",
        "patched eventlet import",
        *(
            pytest.param(each, marks=pytest.mark.slow)
            for each in ("signals strict", "patched gevent import", "patched gevent use", "patched eventlet first")
        ),
    ],
)
def test_each_record_is_posted_once_wherever_the_program_logs(host: Host, spool: Path, program: str) -> None:
    name, *arguments = program.split()
    if name == "patched" and find_spec(arguments[0]) is None:
        pytest.skip("only in the environment for development")
    done = host.run("-W", "ignore", "-m", PROGRAMS, name, *arguments)
    assert done.stderr == ""
    assert sorted(done.stdout.split()) == sorted(str(each.text) for each in host.records() if len(each.payload) < 100)
    assert not spooled(spool)


@pytest.mark.parametrize("mode", ["spool", "encrypted"])
def test_a_record_at_interpreter_shutdown_stays_in_the_spool_with_a_warning(host: Host, spool: Path, mode: str) -> None:
    assert "unsent log records" in host.run("-m", PROGRAMS, "last_words", mode).stderr
    entry = decode_entry(spooled(spool), Encryption(SPOOL_KEY))
    assert entry is not None
    assert entry.payload == "last words"


def test_a_hanging_disk_delays_one_call_and_each_record_is_posted_or_counted(
    host: Host, new_handler: NewHandler, monkeypatch: pytest.MonkeyPatch
) -> None:
    hangs, thawed = threading.Event(), threading.Event()

    def sync(_: int) -> None:
        hangs.set()
        thawed.wait()

    monkeypatch.setattr(os, "fdatasync", sync)
    handler = new_handler(limits=HandlerLimits(max_waiting=3, disk_timeout_s=0.01))
    try:
        handler.logger.info("0")
        assert hangs.wait(PATIENCE_S)
        handler._limits = HandlerLimits(max_waiting=3, disk_timeout_s=3600)
        for text in "12345":
            handler.logger.info(text)
    finally:
        thawed.set()
    assert (handler.dropped, handler.errors) == (2, [(SpoolError, text) for text in "045"])
    eventually_true(lambda: [each.text for each in host.records()] == list("0123"), what="the others are posted")


def test_records_in_memory_are_counted_and_reported_if_the_disk_hangs_at_exit(host: Host) -> None:
    program = (
        "import atexit, logging, os, time\n"
        "atexit.register(lambda: print(made.dropped))\n"
        "from replicad.logging import AuditHandler, handler\n"
        "AuditHandler._limits = handler.HandlerLimits(disk_timeout_s=0.05, close_timeout_s=0.05)\n"
        "os.fdatasync = lambda _: time.sleep(3600)\n"
        "logging.root.addHandler(made := AuditHandler(spool='spool'))\n"
        "logging.error('one'), logging.error('two')\n"
    )
    done = host.run("-c", program)
    assert (done.stdout, done.stderr.count("dropped: the program is exiting")) == ("2\n", 2)


def test_a_handle_error_that_logs_causes_no_loop(new_handler: NewHandler) -> None:
    handler = new_handler(max_bytes=1)
    handler.handleError = lambda record: handler.logger.error("dropped %s", record.msg)  # type: ignore[method-assign]
    handler.logger.info("too long")
    handler.close()
    eventually_true(lambda: not any(handler._jobs.unfinished()), what="the handler is idle")
    assert handler.dropped == 2


def test_a_strict_call_ends_although_the_clients_thread_is_blocked(
    new_handler: NewHandler, monkeypatch: pytest.MonkeyPatch
) -> None:
    handler = new_handler(NOBODY, strict=True, spool=None, timeout_s=0.01, limits=HandlerLimits(strict_grace_s=0.1))
    watcher = logging.Handler()
    monkeypatch.setattr(watcher, "emit", lambda _: None)
    monkeypatch.setattr(logging.getLogger("replicad.client"), "handlers", [watcher])
    assert watcher.lock is not None
    with watcher.lock, pytest.raises(Unavailable, match="thread is blocked"):  # it warns of the outage
        handler.logger.info("from a signal handler")


def test_a_handler_needs_a_spool_or_strict() -> None:
    with pytest.raises(ValueError, match="pass spool=DIRECTORY, or pass strict=True"):
        AuditHandler(NOBODY, token="")


@pytest.mark.parametrize("options", [{}, {"strict": True}, {"max_bytes": 1 << 20}])
def test_extras_never_make_a_record_too_large(
    host: Host, new_handler: NewHandler, spool: Path, options: dict[str, object]
) -> None:
    handler = new_handler(**options)
    text = "x" * 1_000_000
    handler.logger.info(text, extra={"body": "y" * 100_000, "actor": "anna"})
    wait_until_sent(spool)
    [record] = host.records()
    assert json.loads(record.payload) == {"message": text, "actor": "anna"}
    assert (record.headers["extras_omitted"], handler.errors) == ("1", [])


class WithBody(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return f"{record.msg} {getattr(record, 'body', '-')}"


@pytest.mark.parametrize("strict", [False, True])
def test_formatter_gets_fewer_extras_if_the_node_rejects_its_text(
    host: Host, new_handler: NewHandler, spool: Path, strict: bool
) -> None:
    handler = new_handler(strict=strict)
    handler.setFormatter(WithBody())
    handler.logger.info("paid", extra={"body": "€" * 400_000})  # within MAX_CHARS, but above the node's limit in bytes
    wait_until_sent(spool)
    [record] = host.records()
    assert (record.text, record.headers["extras_omitted"], handler.errors) == ("paid -", "1", [])
