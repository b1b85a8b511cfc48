"""Check that the data directory's disk still accepts synced writes, without touching the log."""

from __future__ import annotations

import errno
import os
import tempfile
from pathlib import Path
from typing import IO

BLOCK_BYTES = 4096

#: A full disk is reported elsewhere, and running out of file descriptors or memory is not a disk fault.
_NO_FAULT = (errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE, errno.ENOMEM)


class DiskProbe:
    """Tests the disk by overwriting one block of a temporary file. The OS removes the file when the process exits."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._file: IO[bytes] | None = None

    def __call__(self) -> str:
        """Write and sync a block. Return the error message if the disk fails, otherwise ""."""
        try:
            if self._file is None:
                self._file = tempfile.TemporaryFile(dir=self._data_dir, buffering=0)  # noqa: SIM115 - stays open
            os.pwrite(self._file.fileno(), os.urandom(BLOCK_BYTES), 0)  # some disks skip writes of unchanged data
            os.fdatasync(self._file.fileno())
        except OSError as exc:
            if exc.errno not in _NO_FAULT:
                return exc.strerror or str(exc)
        return ""
