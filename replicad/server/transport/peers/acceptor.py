"""Accept replication streams from other nodes.

The remote end is a master or a node that is looking for one, and the runtime passes its frames to this node's state
machine. With TLS, a frame's sender must match the client certificate, so that one node cannot impersonate another.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncGenerator, Callable

import grpc

from replicad.core.messages import (
    MasterFrame,
    Prepare,
    PreVote,
    Refused,
)
from replicad.errors import PeerError
from replicad.process.logger import Logger
from replicad.server.node.runtime import Runtime
from replicad.server.transport.call import Call
from replicad.server.transport.peers.outbox import Outbox
from replicad.server.transport.tls import node_names
from replicad.wire.frames import decode_master_frame, encode_worker_frame


class Acceptor:
    """Passes incoming frames to the runtime and sends back its responses."""

    def __init__(self, runtime: Runtime, *, has_tls: bool, on_peer: Callable[[str], None], logger: Logger) -> None:
        """Create the acceptor. ``on_peer`` is called with the name of each node that connects."""
        self._runtime = runtime
        self._has_tls = has_tls
        self._on_peer = on_peer
        self._logger = logger
        self._stream_numbers = itertools.count(1)

    async def replicate(self, call: Call) -> AsyncGenerator[bytes, None]:
        """Serve the Replicate RPC, relaying frames between the peer and the runtime."""
        # The state machine treats each stream as a separate peer. This name cannot collide with a node name.
        peer = f"stream #{next(self._stream_numbers)}"
        outbox = Outbox(encode_worker_frame)
        self._runtime.peer_up(peer, outbox)
        receiving = asyncio.create_task(self._receive(call, peer, outbox))
        try:
            async for encoded in outbox:
                yield encoded
        finally:
            receiving.cancel()
            self._runtime.peer_down(peer, outbox, outbox.reason or "the master's stream ended")

    async def _receive(self, call: Call, peer: str, outbox: Outbox) -> None:
        """Pass frames to the runtime until the stream closes or a frame is invalid, then hang up."""
        reason = "the master closed the stream"
        knows_sender = False
        try:
            while (encoded := await call.read()) is not None:
                frame = decode_master_frame(encoded)
                if (sender := _sender(frame)) is not None:
                    if self._has_tls and sender not in node_names(call.context):
                        raise PeerError("certificate", f"the caller's certificate is not valid for {sender}")
                    if not knows_sender:
                        self._on_peer(sender)
                        knows_sender = True
                self._runtime.frame_arrived(peer, outbox, frame)
        except PeerError as error:
            reason = f"{error.reason}: {error}"
            self._logger.error("refused", f"rejected a frame from {call.context.peer()}: {error}", reason=error.reason)
            outbox.send(Refused(error.reason, str(error), promised_epoch=0))
        except (grpc.RpcError, asyncio.CancelledError):
            reason = "the connection to the master was lost"
        finally:
            outbox.hang_up(reason)


def _sender(frame: MasterFrame) -> str | None:
    """Return the sender's node name, if the frame includes it."""
    match frame:
        case Prepare():
            return frame.master
        case PreVote():
            return frame.node
    return None
