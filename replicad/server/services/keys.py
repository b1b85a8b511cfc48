"""Track the node's signing key, its certificate, and the public keys that verify its log.

In a key rotation, an operator replaces the signing key and restricts the old key to the records it has already signed.
The ID key is held by the gateways; a node only reports its fingerprint.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator

from replicad.core.effects import CertificateChecked
from replicad.core.health import Problem
from replicad.process.metric import Metric, Values
from replicad.security.keyring import public_lines
from replicad.security.signing_key import Signer
from replicad.server.node import missing_keys
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service, run_together
from replicad.server.transport.tls import NodeTls
from replicad.wire import problems
from replicad.wire.v1.log_pb2 import StatusResponse

CERTIFICATE_CHECK_S = 1.0  # interval between certificate expiry checks


class KeyService(Service):
    """Holds the signing key and reports key and certificate problems that need an operator's attention."""

    METRICS = (
        Metric(
            "certificate_expiry_timestamp_seconds", "When this node's certificate or its CA expires. Only with TLS."
        ),
    )

    def __init__(self, node: NodeContext, signer: Signer) -> None:
        self._node = node
        self.signer = signer
        self._former_signer = signer
        self._former_signed_size = 0  # the log size when the previous key was replaced
        self._missing_keys = ""  # describes the public keys missing from the config and what to add
        self._reloaded = asyncio.Event()
        node.live.on_replaced(self._reloaded.set)

    def use(self, signer: Signer) -> None:
        """Use this key for all future signatures. A reload usually passes the key that is already in use."""
        if signer.verifier != self.signer.verifier:
            self._former_signer = self.signer
            self._former_signed_size = self._node.runtime.log.tip
        self.signer = signer

    async def run(self) -> None:
        tls = self._node.tls
        if tls is None:
            await self._watch_public_keys()
        else:
            await run_together(self._watch_public_keys(), tls.run(), self._watch_expiry(tls))

    def problems(self) -> Iterator[Problem]:
        if self._missing_keys:
            yield problems.missing_key(self._missing_keys)
        if self._node.tls is not None:
            yield from self._node.tls.problems()

    def metrics(self) -> Values:
        tls = self._node.tls
        return {"certificate_expiry_timestamp_seconds": tls.identity.expires_ms / 1000 if tls else None}

    def add_status(self, status: StatusResponse) -> None:
        node = self._node
        # Key rotation treats the reported log size as the end of the old key's range, so the new key is not reported
        # until all records signed with the old key are on disk.
        is_rotation_complete = node.runtime.log.stored_size >= self._former_signed_size
        status.key_id = self.signer.key_id if is_rotation_complete else self._former_signer.key_id
        status.public_keys.extend(public_lines(node.config))
        status.id_key_fingerprint = node.config.id_key_fingerprint
        if node.tls is not None:
            status.certificate_expires_ms = node.tls.identity.expires_ms

    async def _watch_public_keys(self) -> None:
        """At startup and after each reload, check that the config lists every public key needed to verify the log."""
        while True:
            self._reloaded.clear()
            missing = await asyncio.to_thread(missing_keys.record_and_check_keys, self._node.config)
            self._missing_keys = "; ".join(map(str, missing))
            for key in missing:
                self._node.logger.warning("missing_key", str(key))
            await self._reloaded.wait()

    async def _watch_expiry(self, tls: NodeTls) -> None:
        """Report certificate expiry to the core, because a node with an expired certificate should not be master."""
        while True:
            has_expired = tls.identity.expires_ms <= time.time() * 1000
            self._node.runtime.feed(CertificateChecked(has_expired))
            await asyncio.sleep(CERTIFICATE_CHECK_S)
