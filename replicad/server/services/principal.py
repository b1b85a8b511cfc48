"""The Principal RPC, which tells a caller what its credentials allow."""

from __future__ import annotations

import time

from replicad.config.role import Role
from replicad.log.parsing import parse_request
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service
from replicad.server.transport.call import Call, Methods
from replicad.server.transport.gate import Gate
from replicad.storage.store import ErasableStore
from replicad.wire import rpcs
from replicad.wire.v1 import log_pb2


class PrincipalService(Service):
    """Serves the Principal RPC."""

    def __init__(self, node: NodeContext, store: ErasableStore, gate: Gate) -> None:
        self._node = node
        self._store = store
        self._gate = gate

    def methods(self) -> Methods:
        return {rpcs.PRINCIPAL: self._principal}

    async def _principal(self, call: Call) -> bytes:
        """Handle Principal: return the caller's name, roles and streams.

        The response includes the ID key fingerprint so that gateways can verify that they are using the correct key.
        """
        parse_request(log_pb2.PrincipalRequest, call.request)
        issuer_key = ""
        if token := call.caller.signed_token:
            issuer_key = self._gate.access.signed_tokens.verify(token, now_s=time.time()).key.pem
        retention = self._node.config.retention
        has_deleted = self._store.begin > 0
        return log_pb2.PrincipalResponse(
            name=call.principal.name,
            roles=[role.value for role in Role if call.has_role(role)],
            streams=call.principal.streams.patterns,
            id_key_fingerprint=self._node.config.id_key_fingerprint,
            has_erasures=bool(self._store.order_book.orders),
            keep_ms=round(self._node.tuning.retention_ms_per_s * retention.keep_s) if retention and has_deleted else 0,
            display=call.principal.display,
            issuer_key=issuer_key,
        ).SerializeToString()
