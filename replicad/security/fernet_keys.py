"""Fernet keys, which clients use to encrypt payloads end to end: creates them, and reads them from files and variables.

A key file has one key a line, newest first, and comments after ``#``. Only its owner may read it. Nodes never get a
key, and error messages never contain one.
"""

from __future__ import annotations

import os
import re
from base64 import urlsafe_b64encode
from collections.abc import Iterable, Mapping
from pathlib import Path

from replicad.errors import KeyFileError
from replicad.security import key_files

KEY_VARIABLE = "FERNET_KEY"
FILE_VARIABLE = "REPLICAD_FERNET_KEY_FILE"
MAKE = "replicad-cli keys generate-fernet"  # the command that error messages recommend

MAX_KEYS = 64  # all are tried on a record that none can decrypt; enough for a new key every month for five years

# https://github.com/fernet/spec: 32 bytes in the base64url alphabet, padded. The last character encodes only four
# bits, so it is one of 16.
_KEY = re.compile(r"[A-Za-z0-9_-]{42}[AEIMQUYcgkosw048]=")


def generate() -> str:
    """Return a new key."""
    return urlsafe_b64encode(os.urandom(32)).decode()


def write_new_file(path: Path, key: str) -> None:
    """Create a key file with this key and mode 0600, atomically.

    Raises KeyFileError if the file cannot be written, or if it exists: data that was encrypted with an overwritten key
    would be lost.
    """
    key_files.write_private(path, f"{key}\n".encode(), if_exists="add the new key to the file as the first line")


def checked(candidates: Iterable[tuple[str, str]]) -> tuple[str, ...]:
    """Return the keys in their order, without duplicates.

    Args:
        candidates: Pairs of a key's place, such as "FILE: line 2", and the key. An error names only the place.

    Raises:
        KeyFileError: A key is not valid, or there are too many.
    """
    keys: dict[str, None] = {}  # a set that keeps its order
    for where, key in candidates:
        if not isinstance(key, str) or _KEY.fullmatch(key) is None:
            raise KeyFileError(f"{where} is not a Fernet key (44 characters of base64url); create one: {MAKE}")
        keys[key] = None
    if len(keys) > MAX_KEYS:
        raise KeyFileError(f"there are {len(keys)} Fernet keys, more than {MAX_KEYS}; remove the oldest")
    return tuple(keys)


def from_file(path: str | Path, *, env: Mapping[str, str] = os.environ) -> tuple[str, ...]:
    """Return the keys in a key file, newest first.

    Raises KeyFileError if the file is not valid, or if its group or others have any permission for it.
    """
    path = Path(path)
    content = key_files.read_private(path, env=env, if_missing=f"create one: {MAKE} --out {path}")
    lines = content.decode("latin-1").splitlines()  # latin-1 accepts any bytes
    stripped = [(number, line.partition("#")[0].strip()) for number, line in enumerate(lines, start=1)]
    keys = checked((f"{path}: line {number}", line) for number, line in stripped if line)
    if not keys:
        raise KeyFileError(f"{path}: contains no key; create one: {MAKE}")
    return keys


def from_text(text: str, where: str) -> tuple[str, ...]:
    """Return the keys in a comma-separated text, newest first. Raises KeyFileError with the source ``where``."""
    parts = [part.strip() for part in text.split(",")]
    if len(parts) == 1:
        return checked([(where, parts[0])])
    return checked((f"{where}: key {number} of {len(parts)}", part) for number, part in enumerate(parts, start=1))


def from_environment(env: Mapping[str, str] = os.environ) -> tuple[str, ...]:
    """Return the keys in FERNET_KEY or in the file of REPLICAD_FERNET_KEY_FILE, or () if neither is set.

    Raises KeyFileError if a key is not valid, or if both variables are set.
    """
    text = env.get(KEY_VARIABLE, "")
    path = env.get(FILE_VARIABLE, "")
    if text and path:
        raise KeyFileError(f"{KEY_VARIABLE} and {FILE_VARIABLE} are both set; unset one of them")
    if text:
        return from_text(text, KEY_VARIABLE)
    return from_file(path, env=env) if path else ()
