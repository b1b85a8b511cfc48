"""Find out whether a node that no longer answers posts has been replaced as the master.

Silence alone does not show it: a post that waits for a worker that is down makes the stream silent, too. So the client
opens a PostStream at the other nodes. Only a master accepts it, and its first response has its epoch.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from replicad.client.connection import POST_STREAM, Connections, read_response
from replicad.errors import NotMaster, PeerError, ServiceError
from replicad.log.parsing import parse_peer
from replicad.wire.v1 import log_pb2

SILENCE_S = 0.4  # a majority usually answers in a few milliseconds
ASK_TIMEOUT_S = 1.0  # for a node's answer


async def find_master(connections: Connections, address: str, *, known: tuple[str, ...]) -> tuple[str, int]:
    """Return the address and the epoch of the master at ``address``. The epoch is 0 if there is none.

    If the node names a master whose address is not among ``known``, return that master.
    """
    with suppress(ServiceError, PeerError, TimeoutError):
        try:
            return address, await _master_epoch(connections, address)
        except NotMaster as error:
            if error.master_address not in ("", *known):
                return error.master_address, await _master_epoch(connections, error.master_address)
    return address, 0


def epoch_of(greeting: bytes) -> int:
    """Return the epoch in the first response of a PostStream. Raises PeerError."""
    return parse_peer(log_pb2.PostFrameResults, greeting).epoch


async def _master_epoch(connections: Connections, address: str) -> int:
    async with asyncio.timeout(ASK_TIMEOUT_S):
        connection = await connections.to(address).ready()
        call = connection.duplex(POST_STREAM)
        try:
            return epoch_of(await read_response(call, address) or b"")
        finally:
            call.cancel()
