"""Read and write files with keys, certificates and tokens."""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping
from pathlib import Path

from replicad.errors import KeyFileError
from replicad.files import access_of_others, read_with_stat, unreadable, unwritable, write_new

FILE_BYTES = 16 << 10  # a key file has less than 700; a larger file is not one
CERTIFICATES_BYTES = 1 << 20  # a bundle of all public CAs has 220 KiB


def write_private(
    path: Path, content: bytes, *, if_exists: str, owner: tuple[int, int] | None = None, mode: int = 0o600
) -> None:
    """Create a new key file. ``if_exists`` is a remedy if it exists. Raises KeyFileError."""
    try:
        write_new(path, content, owner=owner, mode=mode)
    except FileExistsError as exc:
        raise KeyFileError(f"{path} exists and is not overwritten; use another path, or {if_exists}") from exc
    except FileNotFoundError as exc:
        raise KeyFileError(f"{path}: its directory does not exist; create it: mkdir -p {path.parent}") from exc
    except OSError as exc:
        remedy = "use another path, or run this as the owner of the directory"
        raise KeyFileError(unwritable(path, exc, remedy=remedy)) from exc


def read_private(
    path: Path, *, if_missing: str, at_most: int = FILE_BYTES, env: Mapping[str, str] = os.environ
) -> bytes:
    """Return the content of a key file that no other user may read. ``if_missing`` is the remedy if there is none.

    A systemd credential may appear as readable by its group, because of its access control list, but only the service
    can read it. Raises KeyFileError.
    """
    remedy = "chown {user} {path}"
    status, content = read_file(path, "key file", at_most=at_most, if_missing=if_missing, if_denied=remedy)
    forbidden_access = access_of_others(path, status)
    if _is_credential(path, env):
        forbidden_access &= ~stat.S_IRGRP
    if forbidden_access:
        raise KeyFileError(
            f"{path}: group or others have permissions for it (mode {stat.S_IMODE(status.st_mode):04o});"
            f" chmod 600 {path}, and create a new key if others could read this one"
        )
    return content


def read_file(path: Path, what: str, *, at_most: int, if_missing: str, if_denied: str) -> tuple[os.stat_result, bytes]:
    """Return the status and the content of a regular file.

    Args:
        path: The file.
        what: Its kind for an error message, such as "key file".
        at_most: Its largest allowed size, in bytes.
        if_missing: The remedy if it does not exist.
        if_denied: The remedy if this process may not read it: see :func:`replicad.files.unreadable`.

    Raises:
        KeyFileError: The file cannot be read, is not a regular file, or is too large.
    """
    try:
        status, content = read_with_stat(path, at_most=at_most + 1)  # one more byte shows that it is too long
    except FileNotFoundError as exc:
        raise KeyFileError(f"{path}: no such {what}; {if_missing}") from exc
    except OSError as exc:
        raise KeyFileError(f"{path}: {unreadable(path, exc, remedy=if_denied)}") from exc
    if not stat.S_ISREG(status.st_mode):
        raise KeyFileError(f"{path}: is not a regular file; use the path of the file itself")
    if len(content) > at_most:
        raise KeyFileError(f"{path}: has more than {at_most} bytes; is it the right file? If not, {if_missing}")
    return status, content


def _is_credential(path: Path, env: Mapping[str, str]) -> bool:
    """Return whether the file is a copy that systemd has made for this service (LoadCredential=)."""
    directory = env.get("CREDENTIALS_DIRECTORY", "")
    return bool(directory) and path.resolve().is_relative_to(Path(directory).resolve())
