"""Generate and load the Fernet keys that clients use for end-to-end payload encryption.

A key file contains one key per line, newest first; ``#`` starts a comment. The file must be readable only by its owner.
Keys are never sent to nodes or included in error messages.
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

MAX_KEYS = 64  # an undecryptable record is tried with every key; allows monthly rotation for five years

# https://github.com/fernet/spec: 32 bytes in padded base64url. The last character encodes only four bits, so it has 16
# possible values.
_KEY = re.compile(r"[A-Za-z0-9_-]{42}[AEIMQUYcgkosw048]=")


def generate() -> str:
    """Return a new key."""
    return urlsafe_b64encode(os.urandom(32)).decode()


def write_new_file(path: Path, key: str) -> None:
    """Atomically create a key file with mode 0600.

    Raises KeyFileError if the file cannot be written or already exists. An existing file is never overwritten, because
    data encrypted with its keys would become unrecoverable.
    """
    key_files.write_private(path, f"{key}\n".encode(), if_exists="add the new key to the file as the first line")


def checked(candidates: Iterable[tuple[str, str]]) -> tuple[str, ...]:
    """Validate and deduplicate keys, preserving their order.

    Args:
        candidates: (location, key) pairs. Errors mention only the location, such as "FILE: line 2".

    Raises:
        KeyFileError: A key is invalid, or there are too many keys.
    """
    keys: dict[str, None] = {}  # an ordered set
    for where, key in candidates:
        if not isinstance(key, str) or _KEY.fullmatch(key) is None:
            raise KeyFileError(f"{where} is not a Fernet key (44 characters of base64url); create one with `{MAKE}`")
        keys[key] = None
    if len(keys) > MAX_KEYS:
        raise KeyFileError(f"too many Fernet keys ({len(keys)}, maximum {MAX_KEYS}); remove the oldest")
    return tuple(keys)


def from_file(path: str | Path, *, env: Mapping[str, str] = os.environ) -> tuple[str, ...]:
    """Return the keys in a key file, newest first.

    Raises KeyFileError if the file is invalid or accessible by group or others.
    """
    path = Path(path)
    content = key_files.read_private(path, env=env, if_missing=f"create one with `{MAKE} --out {path}`")
    lines = content.decode("latin-1").splitlines()  # latin-1 accepts any bytes
    stripped = [(number, line.partition("#")[0].strip()) for number, line in enumerate(lines, start=1)]
    keys = checked((f"{path}: line {number}", line) for number, line in stripped if line)
    if not keys:
        raise KeyFileError(f"{path}: file contains no key; create one with `{MAKE}`")
    return keys


def from_text(text: str, where: str) -> tuple[str, ...]:
    """Parse comma-separated keys, newest first. ``where`` identifies their source in any KeyFileError."""
    parts = [part.strip() for part in text.split(",")]
    if len(parts) == 1:
        return checked([(where, parts[0])])
    return checked((f"{where}: key {number} of {len(parts)}", part) for number, part in enumerate(parts, start=1))


def from_environment(env: Mapping[str, str] = os.environ) -> tuple[str, ...]:
    """Load keys from FERNET_KEY or the file named by REPLICAD_FERNET_KEY_FILE. Return () if neither is set.

    Raises KeyFileError if a key is invalid or both variables are set.
    """
    text = env.get(KEY_VARIABLE, "")
    path = env.get(FILE_VARIABLE, "")
    if text and path:
        raise KeyFileError(f"{KEY_VARIABLE} and {FILE_VARIABLE} are both set; unset one of them")
    if text:
        return from_text(text, KEY_VARIABLE)
    return from_file(path, env=env) if path else ()
