"""Read and write key, certificate and token files."""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping
from pathlib import Path

from replicad.errors import KeyFileError
from replicad.files import access_of_others, read_with_stat, unreadable, unwritable, write_new

FILE_BYTES = 16 << 10  # a generous limit: key files are under 700 bytes
CERTIFICATES_BYTES = 1 << 20  # a bundle of all public CAs is 220 KiB


def write_private(
    path: Path, content: bytes, *, if_exists: str, owner: tuple[int, int] | None = None, mode: int = 0o600
) -> None:
    """Create a key file, or raise KeyFileError. If the file exists, the error includes the advice in ``if_exists``."""
    try:
        write_new(path, content, owner=owner, mode=mode)
    except FileExistsError as exc:
        raise KeyFileError(f"{path} already exists and was not overwritten; use another path, or {if_exists}") from exc
    except FileNotFoundError as exc:
        raise KeyFileError(f"{path}: parent directory does not exist; create it with `mkdir -p {path.parent}`") from exc
    except OSError as exc:
        remedy = "use another path, or run this as the owner of the directory"
        raise KeyFileError(unwritable(path, exc, remedy=remedy)) from exc


def read_private(
    path: Path, *, if_missing: str, at_most: int = FILE_BYTES, env: Mapping[str, str] = os.environ
) -> bytes:
    """Read a key file, checking that other users cannot access it.

    A systemd credential is allowed to be group-readable. Its ACL can make it appear so even though only the service can
    read it.

    Raises KeyFileError. If the file does not exist, the error includes the advice in ``if_missing``.
    """
    remedy = "chown {user} {path}"
    status, content = read_file(path, "key file", at_most=at_most, if_missing=if_missing, if_denied=remedy)
    forbidden_access = access_of_others(path, status)
    if _is_credential(path, env):
        forbidden_access &= ~stat.S_IRGRP
    if forbidden_access:
        raise KeyFileError(
            f"{path}: file is accessible by group or others (mode {stat.S_IMODE(status.st_mode):04o});"
            f" run `chmod 600 {path}`, and create a new key if this one may have been exposed"
        )
    return content


def read_file(path: Path, what: str, *, at_most: int, if_missing: str, if_denied: str) -> tuple[os.stat_result, bytes]:
    """Return the stat result and content of a regular file.

    Args:
        path: The file to read.
        what: A description for error messages, such as "key file".
        at_most: The maximum size in bytes.
        if_missing: The remedy if the file does not exist.
        if_denied: The remedy if permission is denied; see :func:`replicad.files.unreadable`.

    Raises:
        KeyFileError: The file cannot be read, is not a regular file, or is too large.
    """
    try:
        status, content = read_with_stat(path, at_most=at_most + 1)  # the extra byte detects an oversized file
    except FileNotFoundError as exc:
        raise KeyFileError(f"{path}: no such {what}; {if_missing}") from exc
    except OSError as exc:
        raise KeyFileError(f"{path}: {unreadable(path, exc, remedy=if_denied)}") from exc
    if not stat.S_ISREG(status.st_mode):
        raise KeyFileError(f"{path}: not a regular file; specify the path of a regular file")
    if len(content) > at_most:
        raise KeyFileError(f"{path}: file exceeds the maximum size of {at_most} bytes; check the path, or {if_missing}")
    return status, content


def _is_credential(path: Path, env: Mapping[str, str]) -> bool:
    """Return whether the file is a credential that systemd loaded for this service (LoadCredential=)."""
    directory = env.get("CREDENTIALS_DIRECTORY", "")
    return bool(directory) and path.resolve().is_relative_to(Path(directory).resolve())
