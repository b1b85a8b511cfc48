"""Tests for reading lines from every kind of standard input and assigning IDs to them."""

import asyncio
import fcntl
import os
import termios
import uuid
from functools import partial
from pathlib import Path

import pytest

from replicad.client.lines.ids import LineIds, TextIds
from replicad.client.lines.reading import READ_BYTES, pieces_of, read_lines
from replicad.errors import TooLarge
from replicad.log.limits import MAX_PAYLOAD_BYTES
from tests.support.waiting import eventually


async def all_lines(descriptor: int, max_bytes: int = MAX_PAYLOAD_BYTES) -> list[bytes]:
    return [line async for some in read_lines(descriptor, max_bytes=max_bytes) for line in some]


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


async def test_final_line_feed_is_optional() -> None:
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


async def test_line_above_the_hard_limit_is_rejected_before_it_fills_memory(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"good\n" + b"x" * (2 << 20))
    with (tmp_path / "file").open("rb") as file, pytest.raises(TooLarge, match="the line is longer than 1 MiB"):
        await all_lines(file.fileno(), max_bytes=1 << 20)
    with (tmp_path / "file").open("rb") as file:
        lines = [line async for some in read_lines(file.fileno(), split_long=True, max_bytes=1 << 20) for line in some]
    assert (lines[0], b"".join(lines[1:])) == (b"good", b"x" * (2 << 20))
    assert max(map(len, lines)) <= (1 << 20) + READ_BYTES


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


def test_ids_derived_from_text_are_the_same_in_every_run() -> None:
    one, two = TextIds({}).of_lines(1, [b"one", b"two"])
    assert TextIds({}).of_lines(7, [b"two", b"one"]) == [two, one]
    assert one != two
    assert one not in TextIds({"kind": "other"}).of_lines(1, [b"one"])
    assert max(one, two) < LineIds(None).first, "the log looks for such an id on disk, and for no other"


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
