"""Reading lines from any kind of standard input, and assigning their ids."""

import asyncio
import fcntl
import os
import signal
import termios
import threading
import uuid
from collections.abc import Coroutine, Iterator
from functools import partial
from pathlib import Path
from typing import BinaryIO, Self

import click
import pytest

from replicad.cli import input_lines
from replicad.cli import lines as lines_module
from replicad.cli.errors import Interrupted
from replicad.cli.input_lines import pieces_of, read_lines
from replicad.cli.lines import LineIds, TextIds
from replicad.cli.main import main
from replicad.errors import TooLarge
from replicad.wire.posts import PostFrame
from tests.support.scripted_server import PostCall, ScriptedServer
from tests.support.waiting import eventually


class ServerThread:
    """A scripted server in a loop and a thread of its own, for a command that runs in this one."""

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


async def all_lines(descriptor: int) -> list[bytes]:
    return [line async for some in read_lines(descriptor) for line in some]


async def is_empty(pipe: int) -> bool:
    return fcntl.ioctl(pipe, termios.FIONREAD, b"\0" * 4) == b"\0" * 4


async def lines_of_pipe(*writes: bytes) -> list[bytes]:
    """Return the lines read from a pipe. Each chunk is written after the previous one was read."""
    reading, writing = os.pipe()
    reader = asyncio.create_task(all_lines(reading))
    try:
        for data in writes:
            os.write(writing, data)
            await eventually(partial(is_empty, reading), within_s=10, what="the pipe was read")
    finally:
        os.close(writing)
    try:
        return await reader
    finally:
        os.close(reading)


async def test_lines_are_split_only_at_line_feeds() -> None:
    assert await lines_of_pipe(b"a\r\nb\x0b\n\n \xff\n") == [b"a\r", b"b\x0b", b"", b" \xff"]


async def test_the_last_line_may_lack_its_line_feed() -> None:
    assert await lines_of_pipe(b"a\nb") == [b"a", b"b"]
    assert await lines_of_pipe(b"a\n") == [b"a"]
    assert await lines_of_pipe() == []


async def test_a_line_is_assembled_from_many_reads() -> None:
    assert await lines_of_pipe(b"a", b"b", b"c\nd", b"e\n", b"\nf") == [b"abc", b"de", b"", b"f"]


async def test_a_file_is_read_like_a_pipe(tmp_path: Path) -> None:
    content = b"".join(b"line %d\n" % number for number in range(50_000))
    (tmp_path / "file").write_bytes(content)
    with (tmp_path / "file").open("rb") as file:
        assert await all_lines(file.fileno()) == content.split(b"\n")[:-1]


async def test_dev_null_has_no_line() -> None:
    descriptor = os.open(os.devnull, os.O_RDONLY)
    try:
        assert await all_lines(descriptor) == []
    finally:
        os.close(descriptor)


async def test_lines_are_available_before_the_writer_closes() -> None:
    reading, writing = os.pipe()
    try:
        os.write(writing, b"first\nsec")
        chunks = read_lines(reading)
        assert await anext(chunks) == [b"first"]
        os.write(writing, b"ond\n")
        assert await anext(chunks) == [b"second"]
        await chunks.aclose()
    finally:
        os.close(writing)
        os.close(reading)


async def test_a_reader_that_waits_can_be_cancelled() -> None:
    reading, writing = os.pipe()
    try:
        reader = asyncio.create_task(all_lines(reading))
        await asyncio.sleep(0)
        reader.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reader
    finally:
        os.close(writing)
        os.close(reading)


async def test_a_line_above_the_hard_limit_is_refused_before_it_fills_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(input_lines, "MAX_PAYLOAD_BYTES", 1 << 20)
    (tmp_path / "file").write_bytes(b"good\n" + b"x" * (2 << 20))
    with (tmp_path / "file").open("rb") as file, pytest.raises(TooLarge, match="the line is longer than 1 MiB"):
        await all_lines(file.fileno())
    with (tmp_path / "file").open("rb") as file:
        lines = [line async for some in read_lines(file.fileno(), splits=True) for line in some]
    assert (lines[0], b"".join(lines[1:])) == (b"good", b"x" * (2 << 20))
    assert max(map(len, lines)) <= (1 << 20) + input_lines.READ_BYTES


@pytest.mark.parametrize(
    ("line", "max_bytes", "pieces"),
    [
        (b"abcdef", 3, [b"abc", b"def"]),
        (b"abcdefg", 3, [b"abc", b"def", b"g"]),
        ("aéé€".encode(), 4, ["aé".encode(), "é".encode(), "€".encode()]),
        ("€".encode(), 2, ["€".encode()[:2], "€".encode()[2:]]),
        (b"\x80" * 9, 5, [b"\x80" * 5, b"\x80" * 4]),
    ],
)
def test_a_long_line_is_split_at_character_boundaries_if_possible(
    line: bytes, max_bytes: int, pieces: list[bytes]
) -> None:
    assert list(pieces_of(line, max_bytes)) == pieces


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
    monkeypatch.setattr(input_lines, "MAX_PAYLOAD_BYTES", 1 << 20)
    (tmp_path / "file").write_bytes(b"x" * (2 << 20))
    first_id = "01a207f3-5112-77b6-880f-0000000000fe"
    with (tmp_path / "file").open() as file:
        monkeypatch.setattr("sys.stdin", file)
        assert main(["--address", "127.0.0.1:1", "post", "--lines", "--id", first_id]) == 2
    assert capsys.readouterr().err == (
        "error: line 1: the line is longer than 1 MiB, the maximum for a message; no line is confirmed"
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

    monkeypatch.setattr(lines_module, "run_posts", run)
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
    monkeypatch.setattr(lines_module, "DELAY_NOTE_S", 0.01)
    monkeypatch.setattr(lines_module, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(lines_module, "DEFAULT_TIMEOUT_S", 0.001)
    monkeypatch.setattr("replicad.cli.output.Output.note", note)
    piped.write(b"one\ntwo\n")
    piped.close()
    assert main(["--address", server.server.address, "post", "--lines"]) == 0
    assert posted == [b"one", b"two"]
    assert [each.partition(",")[0] for each in notes] == ["waiting for the cluster", "the cluster accepts lines again"]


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
        "try: post the input again from line 2 on, with --id 01a207f3-5112-77b6-880f-000000000002\n"
    )


def test_ids_derived_from_text_are_the_same_in_every_run() -> None:
    one, two = TextIds({}).of_lines(1, [b"one", b"two"])
    assert TextIds({}).of_lines(7, [b"two", b"one"]) == [two, one]
    assert one != two
    assert one not in TextIds({"kind": "other"}).of_lines(1, [b"one"])
    assert max(one, two) < LineIds(None).first, "the log looks for such an id on disk, and for no other"


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["--unique", "text"], "--unique requires --lines"),
        (["--line-max", "1MiB", "text"], "--line-max requires --lines"),
        (["--lines", "--unique", "--id", "01a207f3-5112-77b6-880f-000000000001"], "omit --id"),
    ],
)
def test_incompatible_options_are_refused(arguments: list[str], told: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["post", *arguments]) == 2
    assert told in capsys.readouterr().err


def test_ids_count_up_from_the_first_id() -> None:
    ids = LineIds("01a207f3-5112-77b6-880f-0000000000fe")
    assert ids.of(1) == "01a207f3-5112-77b6-880f-0000000000fe"
    assert ids.of_lines(2, [b"two", b"three"]) == [
        "01a207f3-5112-77b6-880f-0000000000ff",
        "01a207f3-5112-77b6-880f-000000000100",
    ]


def test_ids_default_to_uuid7() -> None:
    ids = LineIds(None)
    first, second = ids.of(1), ids.of(2)
    assert uuid.UUID(first).version == uuid.UUID(second).version == 7
    assert first < second
    assert ids.first == first


def test_ids_continue_after_their_counter_overflows() -> None:
    assert LineIds("01a207f3-5112-77b6-880f-ffffffffffff").of_lines(1, [b"one", b"two"]) == [
        "01a207f3-5112-77b6-880f-ffffffffffff",
        "01a207f3-5112-77b6-880f-000000000000",
    ]


def test_a_first_id_that_cannot_be_incremented_is_refused() -> None:
    with pytest.raises(click.UsageError, match="must be a UUID"):
        LineIds("order-7")
