"""Combine concurrent posts that use the same token into one RPC, reducing overhead on the gateway and master."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.client.nodes import Nodes
from replicad.client.retry import copy_error
from replicad.errors import BadRequest, Forbidden, ServiceError, TooLarge
from replicad.gateway.client_address import CURRENT_PEER
from replicad.net.event_loop import TICK_S
from replicad.v1 import log_pb2 as pb

GROUP_POSTS = 32  # a full group is sent immediately, so that the next one fills while it commits
POST_BYTES = 16 << 10  # larger posts are sent individually, so that a group always fits in one request
GATHER_S = 0.01  # maximum time that a group waits for more posts

#: Resolves to the result of a grouped post, or to None if the post must be resent individually.
_Waiter = asyncio.Future[pb.PostResponse | ServiceError | None]


class _Post(NamedTuple):
    request: pb.PostRequest
    peer: str
    waiter: _Waiter


#: Posts that are sent in a single RPC.
_Group = list[_Post]


@dataclass(slots=True)
class _Lane:
    """Posts that can share an RPC because they use the same token, write concern and timeout."""

    pending: int = 0  # posts in flight or waiting in a group
    group: _Group = field(default_factory=list)  # the newest group; empty once it is sent


class PostGroups:
    """Posts individual messages, grouping them under load.

    1. A post is sent immediately if no other post with the same token and options is pending.
    2. Otherwise it joins a group. The group is sent when it is full, when it has stopped growing and all earlier posts
       have completed, or after GATHER_S.
    3. A single invalid message fails the entire RPC. The posts are then resent individually to obtain separate results.
    4. An RPC made for several clients carries no client address. A denied post is therefore resent individually, so
       that the node attributes the denial to the correct client.
    """

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._lanes: dict[tuple[str, str, int], _Lane] = {}  # by token, write concern and timeout
        self._sending: set[asyncio.Task[None]] = set()  # asyncio keeps only weak references to tasks

    async def post(self, token: str, request: pb.PostRequest) -> pb.PostResponse:
        """Post a message, with the same semantics as :meth:`Nodes.post`."""
        key = token, request.write_concern, request.timeout_ms
        lane = self._lanes.get(key)
        if lane is None:
            lane = _Lane()
            self._lanes[key] = lane
        lane.pending += 1
        try:
            if lane.pending > 1 and request.ByteSize() <= POST_BYTES and not request.HasField("expected_size"):
                result = await self._join(lane, token, request)
                if isinstance(result, ServiceError):
                    raise copy_error(result)  # the error may be shared by the group, and each caller sets its ID
                if result is not None:
                    return result
            return await self._nodes.post(request, token=token)
        finally:
            lane.pending -= 1
            if not lane.pending:
                del self._lanes[key]

    def _join(self, lane: _Lane, token: str, request: pb.PostRequest) -> _Waiter:
        """Add a post to the group being collected for ``lane``. If no group has room, start a new one."""
        if not lane.group or len(lane.group) >= GROUP_POSTS:
            lane.group = []
            task = asyncio.create_task(self._send(lane, lane.group, token))
            self._sending.add(task)
            task.add_done_callback(self._sending.discard)
        waiter: _Waiter = asyncio.get_running_loop().create_future()
        lane.group.append(_Post(request, CURRENT_PEER.get(), waiter))
        return waiter

    async def _send(self, lane: _Lane, group: _Group, token: str) -> None:
        """Wait until a group of posts is ready, send it as one RPC, and deliver each result to its caller."""
        await _gather(lane, group)
        first = group[0]
        has_one_client = all(post.peer == first.peer for post in group)
        CURRENT_PEER.set(first.peer if has_one_client else "")
        batch = pb.PostStreamRequest(write_concern=first.request.write_concern, timeout_ms=first.request.timeout_ms)
        for request, _, _ in group:
            batch.messages.add(id=request.id, payload=request.payload, headers=request.headers or None)

        results: Sequence[pb.PostResponse | Exception | None]
        try:
            results = await self._nodes.post_batch(batch, token=token)
        except (BadRequest, TooLarge):  # possibly the fault of another post: rule 3
            results = [None] * len(group)
        except Exception as exc:
            results = [exc] * len(group)

        for post, result in zip(group, results, strict=True):
            if post.waiter.done():  # the client disconnected
                continue
            if isinstance(result, Forbidden) and not has_one_client:  # rule 4
                post.waiter.set_result(None)
            elif isinstance(result, Exception) and not isinstance(result, ServiceError):
                post.waiter.set_exception(result)
            else:
                post.waiter.set_result(result)


async def _gather(lane: _Lane, group: _Group) -> None:
    """Wait until the group is ready to send, then close it to new posts."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + GATHER_S
    previous_size = 0
    while len(group) < GROUP_POSTS and loop.time() < deadline:
        is_growing = len(group) > previous_size
        has_other_posts = lane.pending > len(group)
        if not is_growing and not has_other_posts:
            break
        previous_size = len(group)
        await asyncio.sleep(TICK_S)
    if lane.group is group:
        lane.group = []
