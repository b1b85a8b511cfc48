"""The node's keys: the one that it signs with, the public ones that verify its log, and its certificate.

In a *rotation*, an operator replaces the signing key, and limits the former one to the records that it has signed. The
*id key* is a secret of the gateways; a node only reports its fingerprint.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator

from replicad.core.effects import CertificateChecked
from replicad.core.health import Problem
from replicad.node import missing_keys
from replicad.process.metric import Metric, Values
from replicad.security.keyring import public_lines
from replicad.security.signing_key import Signer
from replicad.services.context import NodeContext
from replicad.services.service import Service, run_together
from replicad.transport.tls import NodeTls
from replicad.wire import problems
from replicad.wire.v1.log_pb2 import StatusResponse

CERTIFICATE_CHECK_S = 1.0  # between two checks whether the certificate has expired


class KeyService(Service):
    """Holds the signing key, and reports keys and certificates that need an operator."""

    METRICS = (
        Metric(
            "certificate_expiry_timestamp_seconds", "When this node's certificate or its CA expires. Only with TLS."
        ),
    )

    def __init__(self, node: NodeContext, signer: Signer) -> None:
        self._node = node
        self.signer = signer
        self._former_signer = signer
        self._former_signed_size = 0  # the size of the log when the former key was replaced
        self._missing_keys = ""  # public keys that the config lacks, and what to add
        self._reloaded = asyncio.Event()
        node.live.on_replaced(self._reloaded.set)

    def use(self, signer: Signer) -> None:
        """Sign with this key from now on. After most reloads it is the same one."""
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
        # A rotation takes the size in the status for the end of the former key's records. So the new key is reported
        # only when all of these are on disk.
        is_rotation_complete = node.runtime.log.stored_size >= self._former_signed_size
        status.key_id = self.signer.key_id if is_rotation_complete else self._former_signer.key_id
        status.public_keys.extend(public_lines(node.config))
        status.id_key_fingerprint = node.config.id_key_fingerprint
        if node.tls is not None:
            status.certificate_expires_ms = node.tls.identity.expires_ms

    async def _watch_public_keys(self) -> None:
        """Check at the start and after each reload whether the config has all public keys that signed the log."""
        while True:
            self._reloaded.clear()
            missing = await asyncio.to_thread(missing_keys.record_and_check_keys, self._node.config)
            self._missing_keys = "; ".join(map(str, missing))
            for key in missing:
                self._node.logger.warning("missing_key", str(key))
            await self._reloaded.wait()

    async def _watch_expiry(self, tls: NodeTls) -> None:
        """Tell the core whether the certificate has expired: such a node should not be the master."""
        while True:
            has_expired = tls.identity.expires_ms <= time.time() * 1000
            self._node.runtime.feed(CertificateChecked(has_expired))
            await asyncio.sleep(CERTIFICATE_CHECK_S)
