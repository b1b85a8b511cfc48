"""Test that the CLI polls standard input and output without changing their flags, which other programs may share."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Iterator
from io import FileIO
from pathlib import Path

import pytest

from replicad.cli import tail
from replicad.cli.output import OutputClosed
from replicad.client.lines.reading import read_chunks

Pipe = tuple[FileIO, FileIO]


@pytest.fixture
def pipe() -> Iterator[Pipe]:
    """The read end and the write end."""
    reading, writing = os.pipe()
    with FileIO(reading, "r") as reader, FileIO(writing, "w") as writer:
        yield reader, writer


async def read(descriptor: int) -> list[bytes]:
    return [chunk async for chunk in read_chunks(descriptor)]


def test_shared_descriptors_stay_blocking(pipe: Pipe) -> None:
    """O_NONBLOCK applies to every process that shares the file description, and the others would lose writes."""
    reading, writing = pipe
    writing.write(b"x")

    async def read_until_closed() -> list[bytes]:
        asyncio.get_running_loop().call_later(0.01, writing.close)
        return await read(reading.fileno())

    assert asyncio.run(read_until_closed()) == [b"x"]
    assert os.get_blocking(reading.fileno())


def test_a_regular_file_is_read_without_waiting(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"x")
    with (tmp_path / "file").open() as file:
        assert asyncio.run(read(file.fileno())) == [b"x"]


def test_tail_ends_when_the_reader_of_its_output_is_gone(pipe: Pipe, monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = pipe
    monkeypatch.setattr(sys, "stdout", writing)

    async def wait() -> None:
        asyncio.get_running_loop().call_later(0.01, reading.close)
        with tail._stop_on_closed_output():
            await asyncio.sleep(5)

    with pytest.raises(OutputClosed):
        asyncio.run(wait())


def test_a_read_write_fifo_does_not_end_tail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With `exec 3<>FIFO; replicad-cli tail >&3`, the output descriptor is itself readable and stays open."""
    os.mkfifo(tmp_path / "fifo")
    with FileIO(os.open(tmp_path / "fifo", os.O_RDWR), "r+") as both:
        monkeypatch.setattr(sys, "stdout", both)
        assert tail._output_pipe() is None
