"""The key files of a node during a key rotation.

Every step can be repeated after a failure, and the node's own key file is complete at any time.

| file            | content                                                       |
|-----------------|---------------------------------------------------------------|
| FILE            | the key that the node uses from its next start or reload      |
| FILE.next       | the next key, after :meth:`KeyFiles.prepare`                  |
| FILE.old-KEYID  | an earlier key, after :meth:`KeyFiles.activate`               |

These are the keys with which a node signs records. Between ``prepare`` and ``activate``, the operator adds the next
public key to the configs of all nodes, which would otherwise refuse what it signs.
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
    """The key file at ``path`` of the node ``name``, and the other key files beside it. Methods raise KeyFileError."""

    name: str
    path: Path

    @property
    def next_path(self) -> Path:
        return self.path.with_name(self.path.name + _NEXT_SUFFIX)

    def current(self) -> Signer:
        """Return the key in the node's key file."""
        return load_signer(self.path, self.name)

    def following(self) -> Signer | None:
        """Return the next key, or None if it is not prepared."""
        return load_signer(self.next_path, self.name) if exists(self.next_path) else None

    def old(self) -> dict[str, Path]:
        """Return the files of earlier keys by the key id in their names, without the current key."""
        current = self.current().key_id
        prefix = self.path.name + _OLD_SUFFIX
        try:
            old_files = sorted(path for path in self.path.parent.iterdir() if path.name.startswith(prefix))
        except OSError as exc:
            raise _file_error("read", self.path.parent, exc) from exc
        by_id = {path.name.removeprefix(prefix): path for path in old_files}
        # After an interrupted activate(), the current key has such a file too.
        return {key_id: path for key_id, path in by_id.items() if key_id != current}

    def old_signer(self, path: Path) -> Signer:
        """Return the key in a file of :meth:`old`."""
        return load_signer(path, self.name)

    def prepare(self) -> Signer:
        """Create the next key with the owner and mode of the current one, unless it exists, and return it."""
        self.current()  # raises if the key file is not valid
        if not exists(self.next_path):
            status = self.path.stat()
            try:
                generate(self.name, self.next_path, owner=(status.st_uid, status.st_gid), mode=status.st_mode & 0o660)
            except KeyFileError:
                if not exists(self.next_path):
                    raise  # otherwise another process has created it at the same time
        return load_signer(self.next_path, self.name)

    def activate(self) -> None:
        """Replace the current key by the next one, and keep the current one under its id."""
        current = self.current()
        old = self.path.with_name(f"{self.path.name}{_OLD_SUFFIX}{current.key_id}")
        try:
            if not exists(old):
                # A link instead of a rename, so that the node's key file is never missing.
                os.link(self.path, old, follow_symlinks=True)
                sync_directory(self.path.parent)
            elif self.old_signer(old).verifier != current.verifier:
                raise KeyFileError(
                    f"{old} contains another key than its name says; move the file away and run this again"
                )
            self.next_path.replace(self.path)
            sync_directory(self.path.parent)
        except OSError as exc:
            raise _file_error("replace", self.path, exc) from exc

    def remove(self, path: Path) -> None:
        """Remove the file of an earlier key."""
        try:
            path.unlink(missing_ok=True)
            sync_directory(path.parent)
        except OSError as exc:
            raise _file_error("remove", path, exc) from exc


def _file_error(what: str, path: Path, exc: OSError) -> KeyFileError:
    return KeyFileError(f"cannot {what} {path} ({exc.strerror}); run this as the owner of the key file, or as root")
