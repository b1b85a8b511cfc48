"""Check each frame of posts against the limits and submit it to the master's state machine.

Each principal is limited to a share of the resources that posts use, so that one writer cannot slow down the others. A
frame goes through three steps, cheapest first:

1. :meth:`Intake.wait_for_room` waits for space in the master's queue and for a CPU time slice.
2. :meth:`Intake.admit` may reject the frame based on its message count, before the messages are decoded.
3. :meth:`Intake.submit` charges the decoded messages to the rate limits and passes them to the master.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Sequence

from replicad.config.role import Role
from replicad.core.backlog import PACE_S
from replicad.core.write_concern import resolve
from replicad.errors import (
    Applied,
    Forbidden,
    ServiceError,
    TooLarge,
)
from replicad.limits.shares import Shares
from replicad.log.results import FrameResult
from replicad.query.filters import Filter
from replicad.server.services.context import NodeContext
from replicad.server.services.post.counts import PostCounts, SenderWatch
from replicad.server.services.post.rate_limits import RateLimits
from replicad.server.services.post.rejections import rejection_of
from replicad.server.services.post.results import STREAM_FRAMES, PostResults
from replicad.server.services.restraint import RestraintService
from replicad.server.transport.call import Call
from replicad.server.transport.gate import Gate
from replicad.wire import rpcs
from replicad.wire.posts import PostFrame

QUEUE_BYTES = 64 << 20  # accepted but uncommitted bytes before posts block; 0.5 s of disk writes at 128 MiB/s
MAX_TIMEOUT_S = 3600.0  # the longest timeout that a client can request

# A frame counts as one pending post, plus one per WEIGHT_MESSAGES messages and one per WEIGHT_BYTES bytes.
WEIGHT_MESSAGES = 8  # each message may produce a separate error
WEIGHT_BYTES = 16 << 10  # applies to requests that stay in memory until they complete


class Intake:
    """Admission control for the master's queue, shared by all RPCs."""

    def __init__(self, node: NodeContext, gate: Gate, restraint: RestraintService, senders: SenderWatch) -> None:
        self._restraint = restraint
        self._node = node
        self._runtime = node.runtime
        self._limit_log = gate.limit_log
        self.rate_limits = RateLimits(node.live, gate, node.runtime.cpu_scheduler)
        self.counts = PostCounts(senders)
        self._waiting = Shares()  # weight of the posts whose results have not been sent, by author
        self._waiting_limit = node.tuning.waiting_posts or node.runtime.machine.settings.waiting_frames
        self._line_by_author: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)  # frames wait in order

    def new_results(self, author: str) -> PostResults:
        """Create the result buffer for a new RPC. The caller must close it."""
        return PostResults(author, waiting=self._waiting, withdraw=self._runtime.withdraw)

    async def wait_for_room(self, results: PostResults) -> None:
        """Wait until the RPC's next frame may be decoded and submitted."""
        author = results.author
        async with self._line_by_author[author]:
            started_at = time.monotonic()
            await self._runtime.wait_for_posts(lambda posts: posts.backlog.has_room(author, QUEUE_BYTES))
            if time.monotonic() - started_at >= PACE_S:  # shorter waits are normal for a bulk post
                text = f"throttling posts from {author}: they arrive faster than a majority can store them"
                self._limit_log.reached("backlog", text, principal=author)
            await self._runtime.cpu_scheduler.of(author).wait()

    def has_room(self, author: str, post_count: int) -> bool:
        """Return whether this many more posts from the author are certain to be within the limit on pending posts."""
        return self._waiting.has_room(author, self._waiting_limit - 2 * post_count)  # a share is more than half

    def admit(self, results: PostResults, message_count: int) -> None:
        """Raise RateLimited if a frame's message count alone is enough to exceed a limit."""
        author = results.author
        if results.is_full:
            text = f"this gRPC stream is at its limit of {STREAM_FRAMES} pending frames"
            raise self._limit_log.rejection("waiting_posts", text, principal=author, retry_after_s=0.1)
        if not self._waiting.has_room(author, self._waiting_limit):
            text = f"too many posts from {author} are awaiting replication or have unread results; try again later"
            raise self._limit_log.rejection("waiting_posts", text, principal=author, retry_after_s=0.1)
        self.rate_limits.check(author, message_count)

    def submit(
        self,
        call: Call,
        frame: PostFrame,
        results: PostResults,
        *,
        kept_bytes: int = 0,
        has_more: bool = False,
        is_group: bool = False,
    ) -> int | None:
        """Submit a frame to the master or reject it. In either case, the result is added to ``results``.

        Args:
            call: The frame's RPC. Messages outside the caller's streams are rejected before any ID lookup.
            frame: The decoded messages and their options.
            results: The RPC's result buffer.
            kept_bytes: The request size, if the RPC keeps the request in memory until it completes.
            has_more: Whether other frames are about to be submitted, and should share its batch.
            is_group: Whether the frame combines unary posts (:mod:`~replicad.server.services.post.unary`). If it is
                rejected, they are counted in the metrics when they are submitted individually.

        Returns:
            The runtime's ticket for the frame, or None if it was rejected.
        """
        message_count = len(frame.messages)
        defaults = self._node.config.write_concern
        concern = frame.write_concern or defaults.default
        try:
            master = self._node.master_for_posts()
            rejection = rejection_of(call.principal, frame.messages.ids)
            self.rate_limits.charge(results.author, frame.messages)
            # While new voters catch up, the master still uses the previous voter set. A node count that is valid only
            # under the new config is not the caller's fault, so let the master respond with a retryable error.
            voters = self._node.config.voters if concern.isdigit() else master.settings.voters
            nodes = resolve(concern, voters=voters)
        except ServiceError as error:
            if isinstance(error, Forbidden):
                _trace_denial(call, frame.messages.ids)
            self.reject(results, error, sequence=frame.sequence, message_count=0 if is_group else message_count)
            return None
        if rejection is not None:
            _trace_denial(call, [frame.messages.ids[index] for index in rejection.rejected])

        label = str(nodes) if concern.isdigit() else concern  # "2" and "002" must map to the same metric series
        count_result = self.counts.submitted(call.principal, frame.messages, write_concern=label)
        weight = message_count if is_group else 1 + message_count // WEIGHT_MESSAGES + kept_bytes // WEIGHT_BYTES
        pending = results.expect(frame.sequence, weight=weight)
        restrained = self._restraint.error_for(results.author, master)

        def on_result(result: FrameResult) -> None:
            is_disbanded = is_group and result.error is not None and result.error.applied is Applied.NO
            if not is_disbanded:
                if restrained is not None and result.error is restrained:
                    self._restraint.rejected(results.author, restrained)
                if rejection is not None:
                    result = rejection.complete(result)
                count_result(result)
                call.trace.compared(result.comparisons)
            results.completed(pending, result)

        timeout_s = frame.timeout_ms / 1000 if frame.timeout_ms else defaults.timeout_s
        pending.ticket = self._runtime.submit(
            frame.messages if rejection is None else rejection.allowed_of(frame.messages),
            author=results.author,
            nodes=nodes,
            deadline=asyncio.get_running_loop().time() + min(timeout_s, MAX_TIMEOUT_S),
            on_result=on_result,
            expected_size=frame.expected_size,
            has_more=has_more,
            error_if_new=restrained,
            only_new=is_group,
            former_names=call.principal.former_names,
            may_read=Role.READER in call.principal.roles,  # IDs outside its streams have been rejected
        )
        return pending.ticket

    def reject(self, results: PostResults, error: ServiceError, *, sequence: int, message_count: int) -> None:
        """Report ``error`` as the result of frame number ``sequence``, and update the error metrics."""
        self.counts.by_code[error.code] += message_count
        if isinstance(error, TooLarge):
            self._limit_log.reached("size", error.message, principal=results.author)
        results.rejected(sequence, error)


def _trace_denial(call: Call, ids: Sequence[str]) -> None:
    """Add any messages that were denied (status 403) to the RPC's audit trace."""
    if call.rpc is rpcs.POST:  # the entire RPC fails, so the gate counts it
        call.trace.set_filter(Filter(id=ids[0]))
    else:
        call.trace.denied_messages(ids)
