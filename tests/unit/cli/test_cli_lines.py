"""Tests for the progress and error messages of ``post --lines``."""

import asyncio
import os
import signal
import threading
from collections.abc import Coroutine, Iterator
from functools import partial
from pathlib import Path
from typing import BinaryIO, Self

import click
import pytest

from replicad.cli import lines as lines_module
from replicad.cli.errors import Interrupted
from replicad.cli.main import main
from replicad.log.limits import MAX_PAYLOAD_BYTES
from replicad.wire.posts import PostFrame
from tests.support.scripted_server import PostCall, ScriptedServer


class ServerThread:
    """A scripted server with its own thread and event loop, so that the command can run in the test's thread."""

    def __init__(self) -> None:
        self.server = ScriptedServer()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)

    def run(self, work: Coroutine[object, object, None]) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def __enter__(self) -> Self:
        self._thread.start()
        self.run(self.server.start())
        return self

    def __exit__(self, *_: object) -> None:
        self.run(self.server.stop())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


@pytest.fixture
def server() -> Iterator[ServerThread]:
    with ServerThread() as made:
        yield made


@pytest.fixture
def piped(monkeypatch: pytest.MonkeyPatch) -> Iterator[BinaryIO]:
    """The write end of the pipe on standard input."""
    reading, writing = os.pipe()
    with os.fdopen(reading) as stdin, os.fdopen(writing, "wb") as written:
        monkeypatch.setattr("sys.stdin", stdin)
        yield written


def test_long_lines_are_split_and_counted_without_changing_other_ids(
    server: ServerThread, piped: BinaryIO, capsys: pytest.CaptureFixture[str]
) -> None:
    posted: dict[str, bytes] = {}

    def accept(call: PostCall, frame: PostFrame) -> None:
        posted.update(zip(frame.messages.ids, frame.messages.payloads, strict=True))
        call.accept(frame)

    server.server.on_frame = accept
    piped.write(b"one\nabcdefghij\ntwo\n")
    piped.close()
    first_id = "01a207f3-5112-77b6-880f-00000000000{}"
    command = ["--address", server.server.address, "post", "--lines", "--id", first_id.format(1), "--line-max", "4"]
    assert main(command) == 0
    assert posted == {
        first_id.format(1): b"one",
        first_id.format(2): b"abcd",
        first_id.format("2.1"): b"efgh",
        first_id.format("2.2"): b"ij",
        first_id.format(3): b"two",
    }
    told = capsys.readouterr()
    assert told.out.startswith("posted 3 lines ")
    assert told.err == "note: split 1 line longer than --line-max\n"


def test_a_line_above_the_hard_limit_suggests_shortening_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "file").touch()
    os.truncate(tmp_path / "file", 2 * MAX_PAYLOAD_BYTES)
    first_id = "01a207f3-5112-77b6-880f-0000000000fe"
    with (tmp_path / "file").open() as file:
        monkeypatch.setattr("sys.stdin", file)
        assert main(["--address", "127.0.0.1:1", "post", "--lines", "--id", first_id]) == 2
    assert capsys.readouterr().err == (
        "error: line 1: the line is longer than 64 MiB, the maximum message size; no line is confirmed"
        " (413 TOO_LARGE)\n"
        "applied: no\n"
        "try: split long lines with --line-max SIZE, or raise limits.payload in every node's config (maximum: 64MiB); "
        f"then run the command again with the same input and --id {first_id}\n"
    )


def test_ctrl_c_before_any_line_leaves_nothing_unknown(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def run(work: Coroutine[object, object, None]) -> None:
        work.close()
        raise Interrupted

    monkeypatch.setattr(lines_module, "run_until_signal", run)
    with Path(os.devnull).open() as nothing:
        monkeypatch.setattr("sys.stdin", nothing)
        assert main(["post", "--lines"]) == 130
    assert capsys.readouterr().err == "error: line 1: interrupted; no line is confirmed\napplied: no\n"


def test_piped_lines_wait_for_the_cluster_with_one_notice_on_stderr(
    server: ServerThread, piped: BinaryIO, monkeypatch: pytest.MonkeyPatch
) -> None:
    posted: list[bytes] = []
    notes: list[str] = []

    def accept(call: PostCall, frame: PostFrame) -> None:
        posted.extend(frame.messages.payloads)
        call.accept(frame)

    def note(_: object, text: str) -> None:
        notes.append(text)
        if len(notes) == 1:
            server.run(server.server.start())

    server.run(server.server.stop())
    server.server.on_frame = accept
    monkeypatch.setattr("replicad.cli.output.Output.note", note)
    piped.write(b"one\ntwo\n")
    piped.close()
    impatient = partial(lines_module.post_lines, file_timeout_s=0.001, delay_note_s=0.01)
    monkeypatch.setattr("replicad.cli.post.post_lines", impatient)
    assert main(["--address", server.server.address, "post", "--lines"]) == 0
    assert posted == [b"one", b"two"]
    assert [each.partition(" at line ")[0] for each in notes] == [
        "waiting for the cluster",
        "the cluster is accepting lines again",
    ]


@pytest.mark.parametrize(("sent", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_an_interrupted_pipe_reports_the_unconfirmed_lines(
    server: ServerThread, piped: BinaryIO, capsys: pytest.CaptureFixture[str], sent: signal.Signals, code: int
) -> None:
    def answer(call: PostCall, frame: PostFrame) -> None:
        if b"one" in frame.messages.payloads:
            call.accept(frame)
            piped.write(b"two\nthree\n")
            piped.flush()
        else:
            os.kill(os.getpid(), sent)

    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # ignored where tests run in the background
    server.server.on_frame = answer
    piped.write(b"one\n")
    piped.flush()
    first_id = "01a207f3-5112-77b6-880f-000000000001"
    try:
        assert main(["--address", server.server.address, "post", "--lines", "--id", first_id]) == code
    finally:
        signal.signal(signal.SIGINT, before)
    assert capsys.readouterr().err == (
        "error: line 2: interrupted; line 1 is confirmed, at offsets 0 to 0; read but not confirmed: lines 2 to 3; "
        "later lines may also be in the log\n"
        "applied: unknown\n"
        "try: post the input again from line 2, with --id 01a207f3-5112-77b6-880f-000000000002\n"
    )


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["--unique", "text"], "--unique requires --lines"),
        (["--line-max", "1MiB", "text"], "--line-max requires --lines"),
        (["--lines", "--unique", "--id", "01a207f3-5112-77b6-880f-000000000001"], "omit --id"),
    ],
)
def test_incompatible_options_are_rejected(arguments: list[str], told: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["post", *arguments]) == 2
    assert told in capsys.readouterr().err


def test_first_id_that_cannot_be_incremented_is_rejected() -> None:
    with pytest.raises(click.UsageError, match="must be a UUID"):
        lines_module.counting_ids("order-7")
