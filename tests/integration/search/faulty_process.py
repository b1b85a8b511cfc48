"""A search process that misbehaves when it extracts the text of certain payloads."""

from __future__ import annotations

import os
import resource
import signal
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

from replicad.query import text
from replicad.query.escapes import readings_of
from replicad.query.scanning import end_step
from replicad.search import child


def _faulty_readings(payload: bytes) -> Iterator[bytes]:
    match payload.split():
        case [b"poison", b"crash"]:
            os.kill(os.getpid(), signal.SIGSEGV)
        case [b"poison", b"hang"]:
            signal.pause()
        case [b"poison", b"memory"]:
            raise MemoryError
        case [b"endless", started_file]:
            Path(started_file.decode()).touch()
            while True:
                end_step()
    return readings_of(payload)


def main(socket_fd: int) -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with patch.object(text, "readings_of", _faulty_readings):
        child.main(socket_fd)
