"""Find out whether a node that no longer answers posts has been replaced as the master.

Silence alone does not show it: a post that waits for a worker that is down makes the stream silent, too. So the client
opens a PostStream at the other nodes. Only a master accepts it, and its first response has its epoch.

An epoch is the number of a master's term. Of two nodes that claim to be the master, the higher epoch wins.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import NamedTuple

from replicad.client.connection import Connections, read_response
from replicad.client.post.stream import PostStream
from replicad.client.retry import ELECTION_DELAY_S, MAX_DELAY_S
from replicad.errors import NotMaster, PeerError, ServiceError
from replicad.log.parsing import parse_peer
from replicad.wire import rpcs
from replicad.wire.v1 import log_pb2

ASK_TIMEOUT_S = 1.0  # for a node's answer


class _FoundMaster(NamedTuple):
    address: str
    epoch: int


async def wait_for_newer_master(
    stream: PostStream, connections: Connections, address: str, *, known: tuple[str, ...], silence_s: float
) -> str | None:
    """Ask the node at ``address`` for the master, again and again while the stream is silent.

    Args:
        stream: The stream to watch.
        connections: The client's connections.
        address: The node to ask.
        known: The addresses that need not be asked if the node names them, because other tasks do that.
        silence_s: How long a frame must have waited before the node is asked.

    Returns:
        The address of a master with a higher epoch than the stream's, or None if the stream has ended.
    """
    while not stream.ended:
        if not stream.is_silent(silence_s):
            await asyncio.sleep(silence_s - stream.silent_s())
            continue
        master = await _find_master(connections, address, known=known)
        if master is not None and master.epoch > stream.epoch and stream.is_silent(silence_s):
            return master.address
        # The likely cause of a long wait is a worker that is down, so ask less and less often. If there is a new
        # master after all, this adds at most a tenth to the wait.
        await asyncio.sleep(min(MAX_DELAY_S, max(ELECTION_DELAY_S, stream.silent_s() / 10)))
    return None


async def _find_master(connections: Connections, address: str, *, known: tuple[str, ...]) -> _FoundMaster | None:
    """Return the node at ``address`` if it is a master, or the master that it names if that is not among ``known``."""
    with suppress(ServiceError, PeerError, TimeoutError):
        try:
            return _FoundMaster(address, await _master_epoch(connections, address))
        except NotMaster as error:
            named = error.master_address
            if named and named not in known:
                return _FoundMaster(named, await _master_epoch(connections, named))
    return None


def epoch_of(greeting: bytes) -> int:
    """Return the epoch in the first response of a PostStream. Raises PeerError."""
    return parse_peer(log_pb2.PostFrameResults, greeting).epoch


async def _master_epoch(connections: Connections, address: str) -> int:
    """Open a stream only to read its epoch. Raises ServiceError if the node is no master."""
    async with asyncio.timeout(ASK_TIMEOUT_S):
        connection = await connections.to(address).ready()
        call = connection.duplex(rpcs.POST_FRAMES.path)
        try:
            return epoch_of(await read_response(call, address) or b"")
        finally:
            call.cancel()
