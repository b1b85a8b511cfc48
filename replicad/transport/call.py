"""Per-RPC state that is passed to handlers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping
from typing import Any

from grpc import aio

from replicad.config.role import Role
from replicad.errors import Forbidden
from replicad.limits.quota import Quota, Share
from replicad.transport.access import Access, Caller, Context
from replicad.transport.connections import Connection
from replicad.transport.trace import Trace, Traces
from replicad.wire.rpcs import Rpc


class Call:
    """An RPC that the gate has accepted, meaning that the caller has one of the roles that ``rpc`` requires.

    Attributes:
        rpc: The RPC definition.
        principal: The caller, whose name becomes the author of any appended records.
        request: The encoded request. Empty for client-streaming RPCs, which use :meth:`read` instead.
        context: The gRPC servicer context.
        connection: The connection on which the RPC arrived.
        trace: The audit trace, to which read handlers report the filter and the records in each response.
    """

    __slots__ = (
        "_access",
        "_quota",
        "_request_bytes",
        "_share",
        "caller",
        "connection",
        "context",
        "principal",
        "request",
        "rpc",
        "trace",
    )

    def __init__(
        self,
        rpc: Rpc[Any, Any],
        caller: Caller,
        context: Context,
        *,
        connection: Connection,
        access: Access,
        quota: Quota,
        traces: Traces,
    ) -> None:
        self.rpc = rpc
        self.caller = caller
        self.principal = caller.principal
        self.context = context
        self.connection = connection
        self.request = b""
        self._request_bytes = 0  # of the latest request, which counts as unfinished until the next read
        self.trace = Trace(traces, caller, context, method=rpc.name, is_read=rpc.is_read)
        self._access = access
        self._quota = quota
        self._share: Share | None = None

    async def read(self) -> bytes | None:
        """Return the next request in the client's stream, or None at the end of the stream."""
        self._release_request()
        request = await self.context.read()
        if request is aio.EOF:
            return None
        self._request_bytes = len(request)
        return bytes(request)

    def _release_request(self) -> None:
        self.connection.released(self._request_bytes)
        self._request_bytes = 0

    def has_role(self, role: Role) -> bool:
        """Return whether the caller currently has the role. Raises Unauthorized if its credential was revoked.

        Use this when a response depends on an additional role. For example, a writer can fetch receipts only for its
        own records, whereas a reader can fetch any receipt.
        """
        try:
            self._access.recheck(self.caller, (role,))
        except Forbidden:
            return False
        return True

    @property
    def share(self) -> Share:
        """This RPC's share of the principal's read memory quota, released when the RPC finishes.

        Handlers reserve memory from it before reading records, so that a client with many slow reads cannot exhaust the
        node's memory.
        """
        if self._share is None:
            self._share = self._quota.share(self.principal.name)
        return self._share

    def close(self) -> None:
        """Release the finished RPC's resources."""
        self._release_request()
        if self._share is not None:
            self._share.close()


#: Returns the encoded response, or raises ServiceError.
UnaryHandler = Callable[[Call], Coroutine[Any, Any, bytes]]
#: Yields the encoded responses, or raises ServiceError.
StreamHandler = Callable[[Call], AsyncGenerator[bytes, None]]
#: Maps each RPC to its handler. The RPC's shape determines the handler type.
Methods = Mapping[Rpc[Any, Any], UnaryHandler | StreamHandler]
