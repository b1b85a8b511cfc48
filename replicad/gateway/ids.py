"""Check the gateway's ID key against the key fingerprint in the nodes' config.

All gateways must use the same key; otherwise they would derive different IDs for the same event. The nodes store only
the fingerprint, never the key itself. See ingest/entry.py for how IDs are derived.
"""

from __future__ import annotations

from pathlib import Path

from replicad.errors import Unavailable
from replicad.ingest.entry import SenderIdentity
from replicad.security.id_key import IdKey, load_id_key
from replicad.wire.v1.log_pb2 import PrincipalResponse


class IdKeyFile:
    """The ID key loaded from ``--id-key``.

    Args:
        path: Path to the key file, or "" to run without a key.

    Raises:
        KeyFileError: The key cannot be loaded.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._key: IdKey | None = None  # None if no file is configured
        self.reload()

    def reload(self) -> None:
        """Reload the key file. Requests in progress continue to use the old key.

        Raises:
            KeyFileError: The key cannot be loaded. The previous key remains in use.
        """
        if self._path:
            self._key = load_id_key(Path(self._path))

    def sender(self, principal: PrincipalResponse) -> SenderIdentity:
        """Return the principal name and ID key from which a caller's event IDs are derived.

        Args:
            principal: A node's description of the caller. It also contains the ID key fingerprint that the node
                expects.

        Raises:
            Unavailable: The gateway's ID key does not match that fingerprint, or an ID key is configured on only one
                side.
        """
        self.check(principal.id_key_fingerprint)
        return SenderIdentity(principal.name, self._key.secret if self._key else None)

    def check(self, expected: str) -> None:
        """Raise Unavailable unless the ID key has the ``expected`` fingerprint. Pass "" if no key is expected."""
        actual = self._key.fingerprint if self._key else ""
        if actual == expected:
            return
        if expected:
            raise Unavailable(
                f"the nodes require ID key {expected}, but this gateway has {actual or 'none'}; specify the"
                " cluster's key with --id-key"
            )
        raise Unavailable(
            f"this gateway has ID key {actual}, but at least one node is not configured to expect an ID key; set "
            "id_key_fingerprint on all nodes"
        )
