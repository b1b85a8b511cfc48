"""Use the id key only if the nodes name it, so that all gateways give an event the same id.

The *id key* is the secret with which sources/entry.py derives the id of an event. The nodes have only its fingerprint.
"""

from __future__ import annotations

from pathlib import Path

from replicad.errors import Unavailable
from replicad.gateway.sources.entry import SenderIdentity
from replicad.security.id_key import IdKey, load_id_key
from replicad.wire.v1.log_pb2 import PrincipalResponse


class IdKeyFile:
    """The key of ``--id-key``.

    Args:
        path: The key's file; "" for a gateway without a key.

    Raises:
        KeyFileError: The file cannot be used.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._key: IdKey | None = None  # None if no file is configured
        self.reload()

    def reload(self) -> None:
        """Read the file again. Requests that have begun keep their key.

        Raises:
            KeyFileError: The file cannot be used. The former key stays in use.
        """
        if self._path:
            self._key = load_id_key(Path(self._path))

    def sender(self, principal: PrincipalResponse) -> SenderIdentity:
        """Return the name and the key for the ids of a caller's events.

        Args:
            principal: A node's description of the caller, which has the fingerprint from that node's config.

        Raises:
            Unavailable: The node and this gateway differ in the key, or only one of them has a key.
        """
        self.check(principal.id_key_fingerprint)
        return SenderIdentity(principal.name, self._key.secret if self._key else None)

    def check(self, expected: str) -> None:
        """Raise Unavailable unless this gateway has the key with a node's fingerprint; for "", no key."""
        actual = self._key.fingerprint if self._key else ""
        if actual == expected:
            return
        if expected:
            raise Unavailable(
                f"the nodes require the id key {expected}, but this gateway has {actual or 'none'}; give it the"
                " cluster's key with --id-key"
            )
        raise Unavailable(
            f"this gateway has the id key {actual}, but a node names none; set id_key_fingerprint on all nodes"
        )
