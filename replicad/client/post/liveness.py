"""Detect whether an unresponsive master has been replaced.

A missing response does not prove that the master has failed, because the post may simply be waiting for a worker that
is down. The client therefore tries to open a PostStream to each of the other nodes. Only a master accepts the stream,
and it reports its epoch in the first response. If two nodes claim to be the master, the higher epoch wins.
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

PROBE_TIMEOUT_S = 1.0  # timeout for probing one node


class _FoundMaster(NamedTuple):
    address: str
    epoch: int


async def wait_for_newer_master(
    stream: PostStream, connections: Connections, address: str, *, known: tuple[str, ...], silence_s: float
) -> str | None:
    """Poll the node at ``address`` for a newer master whenever ``stream`` is unresponsive.

    Args:
        stream: The post stream to the current master.
        connections: The client's connections.
        address: The node to poll.
        known: Addresses that other tasks are already monitoring. Redirects to these addresses are ignored.
        silence_s: How long a frame must wait for a response before polling starts.

    Returns:
        The address of a master whose epoch is higher than ``stream.epoch``, or None if the stream has ended.
    """
    while not stream.ended:
        if not stream.is_silent(silence_s):
            await asyncio.sleep(silence_s - stream.silent_s())
            continue
        master = await _find_master(connections, address, known=known)
        if master is not None and master.epoch > stream.epoch and stream.is_silent(silence_s):
            return master.address
        # A long wait usually means that a worker is down, so back off. If there is a new master after all, this adds at
        # most 10% to the wait.
        await asyncio.sleep(min(MAX_DELAY_S, max(ELECTION_DELAY_S, stream.silent_s() / 10)))
    return None


async def _find_master(connections: Connections, address: str, *, known: tuple[str, ...]) -> _FoundMaster | None:
    """Look for a master by contacting the node at ``address``. Return None if none is found.

    If the node redirects to an address that is not in ``known``, that address is tried as well.
    """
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
    """Open a stream just to read the node's epoch. Raises ServiceError if the node is not a master."""
    async with asyncio.timeout(PROBE_TIMEOUT_S):
        connection = await connections.to(address).ready()
        call = connection.duplex(rpcs.POST_FRAMES.path)
        try:
            return epoch_of(await read_response(call, address) or b"")
        finally:
            call.cancel()
