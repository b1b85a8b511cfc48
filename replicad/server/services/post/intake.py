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
from typing import Protocol

from replicad.config.live import LiveConfig
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.core.backlog import PACE_S
from replicad.core.write_concern import resolve
from replicad.errors import (
    Applied,
    Forbidden,
    ServiceError,
    TooLarge,
)
from replicad.limits.fair_scheduling import FairScheduler
from replicad.limits.shares import Shares
from replicad.log.record import Messages
from replicad.log.results import FrameResult
from replicad.query.filters import Filter
from replicad.security.roles import ANONYMOUS
from replicad.server.node.rate_limit import Rate, Rates, stored_bytes
from replicad.server.services.context import NodeContext
from replicad.server.services.post.counts import PostCounts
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


class SenderWatch(Protocol):
    """Learns which senders are alive."""

    def is_sighting(self, principal: Principal, messages: Messages) -> bool:
        """Return whether to call :meth:`sender_seen` once these messages have a result."""

    def sender_seen(self, name: str, *, has_progressed: bool) -> None: ...


class RateLimits:
    """Per-principal and total limits on the messages and bytes posted per second."""

    def __init__(self, live: LiveConfig, gate: Gate, scheduler: FairScheduler) -> None:
        self._live = live
        self._scheduler = scheduler
        self._access = gate.access
        self._limit_log = gate.limit_log
        self._rates = Rates()

    def apply_to(self, author: str) -> bool:
        """Return whether the author is subject to any rate limit."""
        return self._rates_of(author) != (Rate(), Rate())

    def _rates_of(self, author: str) -> tuple[Rate, Rate]:
        """Return the individual and the total limit."""
        limits = self._live.config.limits
        principal = self._access.principals.names.get(author, ANONYMOUS)
        individual = Rate(principal.rate or limits.principal_rate, principal.rate_bytes or limits.principal_bytes)
        return individual, Rate(limits.total_rate, limits.total_bytes)

    def check(self, author: str, message_count: int) -> None:
        """Raise RateLimited if the message count alone would exceed a limit. Does not consume any quota."""
        self._admit(author, message_count=message_count, size_bytes=0, take=False)

    def charge(self, author: str, messages: Messages) -> None:
        """Charge messages to the author's rate limits. Raises RateLimited."""
        self._admit(author, message_count=len(messages), size_bytes=stored_bytes(messages, author), take=True)

    def _admit(self, author: str, *, message_count: int, size_bytes: int, take: bool) -> None:
        """Raise RateLimited if these amounts exceed a limit. Otherwise, consume the quota if ``take`` is set."""
        individual, total = self._rates_of(author)
        principal = self._access.principals.names.get(author, ANONYMOUS)
        wait_s, limit = self._rates.admit(
            author,
            individual=individual,
            total=total,
            burst_s=self._live.tuning.burst_s,
            individual_burst_s=principal.burst_s,
            messages=message_count,
            size_bytes=size_bytes,
            now=asyncio.get_running_loop().time(),
            writers=self._access.writers,
            take=take,
        )
        if wait_s:
            self._scheduler.of(author).rejected()  # a client that ignores the error must not delay the others
            text = f"rate limit reached: {limit}; try again in {max(round(wait_s, 3), 0.001):g} s"
            raise self._limit_log.rejection("rate", text, principal=author, retry_after_s=wait_s)


class Intake:
    """Admission control for the master's queue, shared by all RPCs."""

    def __init__(self, node: NodeContext, gate: Gate, restraint: RestraintService, senders: SenderWatch) -> None:
        self._senders = senders
        self._restraint = restraint
        self._node = node
        self._runtime = node.runtime
        self._limit_log = gate.limit_log
        self.rate_limits = RateLimits(node.live, gate, node.runtime.cpu_scheduler)
        self.counts = PostCounts()
        self.last_post_s: dict[str, float] = {}  # Unix time of the last new message, by author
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

        started_at = time.monotonic()
        label = str(nodes) if concern.isdigit() else concern  # "2" and "002" must map to the same metric series
        weight = message_count if is_group else 1 + message_count // WEIGHT_MESSAGES + kept_bytes // WEIGHT_BYTES
        pending = results.expect(frame.sequence, weight=weight)
        restrained = self._restraint.error_for(results.author, master)
        is_sighting = self._senders.is_sighting(call.principal, frame.messages)

        def on_result(result: FrameResult) -> None:
            if is_group and result.error is not None and result.error.applied is Applied.NO:
                results.completed(pending, result)
                return
            duration_s = time.monotonic() - started_at
            if restrained is not None and result.error is restrained:
                self._restraint.rejected(results.author, restrained)
            if rejection is not None:
                result = rejection.complete(result)
            self.counts.completed(result, messages=message_count, write_concern=label, duration_s=duration_s)
            # A sender that is stuck resending old messages must not look healthy.
            has_progressed = result.error is None and any(not run.duplicate for run in result.runs)
            if has_progressed:
                self.last_post_s[results.author] = time.time()
            if is_sighting:
                self._senders.sender_seen(results.author, has_progressed=has_progressed)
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
