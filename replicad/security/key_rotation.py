"""Manage a node's signing key files during a key rotation.

Every step can be retried after a failure, and the main key file is complete at all times.

| File            | Content                                                       |
|-----------------|---------------------------------------------------------------|
| FILE            | the key that the node loads on its next start or reload       |
| FILE.next       | the next key, after :meth:`KeyFiles.prepare`                  |
| FILE.old-KEYID  | a former key, after :meth:`KeyFiles.activate`                 |

Between ``prepare`` and ``activate``, the operator adds the next public key to every node's config. Otherwise the nodes
would reject records signed with it.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from replicad.errors import KeyFileError
from replicad.files import exists, sync_directory
from replicad.security.signing_key import Signer, generate, load_signer

_NEXT_SUFFIX = ".next"
_OLD_SUFFIX = ".old-"


@dataclass(frozen=True, slots=True)
class KeyFiles:
    """Manages a node's current, next and former key files. Methods raise KeyFileError on failure."""

    name: str
    path: Path

    @property
    def next_path(self) -> Path:
        return self.path.with_name(self.path.name + _NEXT_SUFFIX)

    def current(self) -> Signer:
        """Return the key in the node's key file."""
        return load_signer(self.path, self.name)

    def following(self) -> Signer | None:
        """Return the next key, or None if it has not been prepared."""
        return load_signer(self.next_path, self.name) if exists(self.next_path) else None

    def old(self) -> dict[str, Path]:
        """Return the former key files, indexed by the key ID in their names. The current key is excluded."""
        current = self.current().key_id
        prefix = self.path.name + _OLD_SUFFIX
        try:
            old_files = sorted(path for path in self.path.parent.iterdir() if path.name.startswith(prefix))
        except OSError as exc:
            raise _file_error("read", self.path.parent, exc) from exc
        by_id = {path.name.removeprefix(prefix): path for path in old_files}
        # An interrupted activate() can leave such a file for the current key.
        return {key_id: path for key_id, path in by_id.items() if key_id != current}

    def old_signer(self, path: Path) -> Signer:
        """Load a key file returned by :meth:`old`."""
        return load_signer(path, self.name)

    def prepare(self) -> Signer:
        """Return the next key, creating it if necessary with the same owner and mode as the current key file."""
        self.current()  # raises if the key file is not valid
        if not exists(self.next_path):
            status = self.path.stat()
            try:
                generate(self.name, self.next_path, owner=(status.st_uid, status.st_gid), mode=status.st_mode & 0o660)
            except KeyFileError:
                if not exists(self.next_path):
                    raise  # if the file exists, another process created it concurrently
        return load_signer(self.next_path, self.name)

    def activate(self) -> None:
        """Replace the current key with the next key, preserving the old key in a file named after its ID."""
        current = self.current()
        old = self.path.with_name(f"{self.path.name}{_OLD_SUFFIX}{current.key_id}")
        try:
            if not exists(old):
                # Link instead of renaming, so that the node's key file is never missing.
                os.link(self.path, old, follow_symlinks=True)
                sync_directory(self.path.parent)
            elif self.old_signer(old).verifier != current.verifier:
                raise KeyFileError(
                    f"the key in {old} does not match the ID in the file name; move the file elsewhere and retry"
                )
            self.next_path.replace(self.path)
            sync_directory(self.path.parent)
        except OSError as exc:
            raise _file_error("replace", self.path, exc) from exc

    def remove(self, path: Path) -> None:
        """Remove a former key file."""
        try:
            path.unlink(missing_ok=True)
            sync_directory(path.parent)
        except OSError as exc:
            raise _file_error("remove", path, exc) from exc


def _file_error(what: str, path: Path, exc: OSError) -> KeyFileError:
    return KeyFileError(f"cannot {what} {path} ({exc.strerror}); run this as the owner of the key file, or as root")
