"""A fuzz target for the stream that ``replicad-cli seed`` receives from another node."""

from __future__ import annotations

import socket
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from replicad.admin.seed import read_files
from replicad.admin.seed_link import SeedLink
from replicad.errors import CommandRejected, DiskFullError
from replicad.progress import ignore_progress
from tests.fuzz.registry import Target

ROOM_BYTES = 16


def stream(data: bytes) -> None:
    """Check that even a rejected stream writes only the log and splits, and that those fit into the room."""
    sender, receiver = socket.socketpair()
    with sender, closing(SeedLink(receiver, "peer")) as link, TemporaryDirectory() as directory:
        sender.sendall(data)
        sender.shutdown(socket.SHUT_WR)
        draft = Path(directory, "draft")
        try:
            read_files(link, draft, room_bytes=ROOM_BYTES, progress=ignore_progress)
        finally:
            files = {path for path in draft.parent.rglob("*") if path.is_file()} - {draft}
            assert files == set(draft.parent.glob("search/*/*"))
            assert sum(file.stat().st_size for file in files) <= ROOM_BYTES


def _split(number: int, *files: bytes) -> bytes:
    return b"%020d-%020d-%s %d\n%s" % (number, number + 1, b"a" * 64, len(files), b"".join(files))


def _seeds() -> list[bytes]:
    terms = b"terms 9\n123456789"
    indexes = [
        b"",
        _split(1, terms, b".lock 0\n") + _split(0, b"meta.json 2\n{}"),
        # These are invalid.
        _split(1, terms) + _split(0, terms),
        _split(0, b"terms 0\n") * 2,
        _split(0, b".. 0\n"),
    ]
    return [index + b"log 6\nSQLite" for index in indexes]


TARGETS = (Target("seeding.stream", stream, (CommandRejected, DiskFullError), ("admin.seed.read_files",), _seeds),)
