"""Check each frame of posts against the limits, and submit it to the master's state machine.

Each principal has a share of what posts need, so that one writer cannot slow down the others. A frame passes three
steps, of which the cheap ones come first:

1. :meth:`Intake.wait_for_room` waits for room in the master's queue, and for a turn on the processor.
2. :meth:`Intake.admit` refuses it by its number of messages, before they are decoded.
3. :meth:`Intake.submit` counts the decoded messages against the rate limits, and gives them to the master.

A *frame* is the messages of one request. A *principal* is a named caller, and the *author* of its records. A *write
concern* says how many nodes must have a record before its post is answered.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from replicad.config.live import LiveConfig
from replicad.core.backlog import PACE_S
from replicad.core.guesses import CONFLICT_S
from replicad.core.shares import Shares
from replicad.core.write_concern import resolve
from replicad.errors import (
    Forbidden,
    ServiceError,
    TooLarge,
)
from replicad.log.record import Messages
from replicad.log.results import FrameResult
from replicad.node.rate_limit import Rate, Rates, stored_bytes
from replicad.security.roles import ANONYMOUS
from replicad.services.context import NodeContext
from replicad.services.post.conflicts import ConflictThrottle
from replicad.services.post.counts import PostCounts
from replicad.services.post.rejections import refusal_of
from replicad.services.post.results import STREAM_FRAMES, PostResults
from replicad.transport.call import Call
from replicad.transport.gate import Gate
from replicad.wire import rpcs
from replicad.wire.filters import Filter
from replicad.wire.posts import PostFrame

QUEUE_BYTES = 64 << 20  # accepted and not yet committed; then posts wait. Half a second of a disk with 128 MiB/s
MAX_TIMEOUT_S = 3600.0  # the longest timeout that a client can ask for

# A frame counts as one waiting post, and as one more for each of these amounts.
WEIGHT_MESSAGES = 8  # each message may get an error of its own
WEIGHT_BYTES = 16 << 10  # of a request that stays in memory until it is answered


class RateLimits:
    """The messages and bytes that each principal, and all together, may post in a second."""

    def __init__(self, live: LiveConfig, gate: Gate) -> None:
        self._live = live
        self._access = gate.access
        self._limit_log = gate.limit_log
        self._rates = Rates()

    def check(self, author: str, message_count: int) -> None:
        """Raise RateLimited if so many messages would be refused, whatever their size. Nothing is counted."""
        self._admit(author, message_count=message_count, size_bytes=0, take=False)

    def charge(self, author: str, messages: Messages) -> None:
        """Count messages that a caller makes the nodes store. Raises RateLimited."""
        self._admit(author, message_count=len(messages), size_bytes=stored_bytes(messages, author), take=True)

    def _admit(self, author: str, *, message_count: int, size_bytes: int, take: bool) -> None:
        """Raise RateLimited if these amounts exceed a limit. With ``take``, count them if they do not."""
        limits = self._live.config.limits
        principal = self._access.principals.names.get(author, ANONYMOUS)
        wait_s, limit = self._rates.admit(
            author,
            individual=Rate(principal.rate or limits.principal_rate, principal.rate_bytes or limits.principal_bytes),
            total=Rate(limits.total_rate, limits.total_bytes),
            burst_s=self._live.tuning.burst_s,
            messages=message_count,
            size_bytes=size_bytes,
            now=asyncio.get_running_loop().time(),
            writers=self._access.writers,
            take=take,
        )
        if wait_s:
            text = f"rate limit reached: {limit}; try again in {wait_s:.3g} s"
            raise self._limit_log.refusal("rate", text, principal=author, retry_after_s=wait_s)


class _Arrivals:
    """Knows whether another unary post is about to arrive, so that the master can wait with its next batch.

    gRPC accepts one call at a time. If each post became a batch at once, the work on that batch would delay the next
    call, and concurrent posts would never meet in the master's queue.
    """

    def __init__(self, live: LiveConfig) -> None:
        self._live = live
        self._newest_call: asyncio.Task[Any] | None = None
        self.expected_until = 0.0  # by the loop's clock; in the past if no post is expected

    def call_began(self) -> None:
        """Note that the current task is about to read a unary post."""
        self._newest_call = asyncio.current_task()
        self.expected_until = asyncio.get_running_loop().time() + self._live.tuning.gather_s

    def frame_arrived(self) -> None:
        """Note that the current task has its frame. If no call has begun after it, nothing more is expected."""
        if self._newest_call is asyncio.current_task():
            self.expected_until = 0.0


class Intake:
    """The way into the master's queue, which all calls share."""

    def __init__(self, node: NodeContext, gate: Gate) -> None:
        self._node = node
        self._runtime = node.runtime
        self._limit_log = gate.limit_log
        self.rate_limits = RateLimits(node.live, gate)
        self.counts = PostCounts()
        self._waiting = Shares()  # the weight of the posts whose answer is not sent yet, by author
        self._throttle = ConflictThrottle()
        self._delayed = Shares()  # the number of results that it holds back, by author
        self._waiting_limit = node.tuning.waiting_posts or node.runtime.machine.settings.waiting_frames
        self._line_by_author: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)  # frames wait in order
        self._arrivals = _Arrivals(node.live)
        gate.on_post_arriving = self._arrivals.call_began

    def new_results(self, author: str) -> PostResults:
        """Return the place for the results of a new call, which must close it."""
        return PostResults(author, waiting=self._waiting, delayed=self._delayed, withdraw=self._runtime.withdraw)

    async def wait_for_room(self, results: PostResults) -> None:
        """Return when the call's next frame may be decoded and submitted."""
        author = results.author
        async with self._line_by_author[author]:
            # Delayed results count as waiting posts, but must not cause admit() to reject a frame.
            while self._delayed.of(author):
                if not results.is_full and self._waiting.has_room(author, self._waiting_limit):
                    break
                await asyncio.sleep(CONFLICT_S)
            began = time.monotonic()
            await self._runtime.wait_for_posts(lambda posts: posts.backlog.has_room(author, QUEUE_BYTES))
            if time.monotonic() - began >= PACE_S:  # shorter waits are normal for a bulk post
                text = f"posts of {author} wait: it sends faster than a majority stores"
                self._limit_log.reached("backlog", text, principal=author)
            await self._runtime.turns.of(author).wait()

    def admit(self, results: PostResults, message_count: int) -> None:
        """Raise RateLimited if the call's next frame, with so many messages, is refused whatever they are."""
        author = results.author
        if results.is_full:
            text = f"this stream has {STREAM_FRAMES} unanswered frames, the maximum"
            raise self._limit_log.refusal("waiting_posts", text, principal=author, retry_after_s=0.1)
        if not self._waiting.has_room(author, self._waiting_limit):
            text = f"too many posts of {author} wait for their write concern, or to be read; try again later"
            raise self._limit_log.refusal("waiting_posts", text, principal=author, retry_after_s=0.1)
        self.rate_limits.check(author, message_count)

    def submit(self, call: Call, frame: PostFrame, results: PostResults, *, kept_bytes: int = 0) -> int | None:
        """Give a frame to the master, or refuse it. Either way, its result goes to ``results``.

        Args:
            call: The frame's call. Messages outside of its caller's streams are refused before any id is looked up.
            frame: The decoded messages and their options.
            results: Those of the call.
            kept_bytes: The size of the request, if the call keeps it in memory until it is answered.

        Returns:
            The runtime's ticket for the frame; None if it is refused.
        """
        self._arrivals.frame_arrived()
        message_count = len(frame.messages)
        defaults = self._node.config.write_concern
        concern = frame.write_concern or defaults.default
        try:
            master = self._node.master_for_posts()
            refusal = refusal_of(call.principal, frame.messages.ids)
            self.rate_limits.charge(results.author, frame.messages)
            # While new voters catch up, the master still counts the former ones. A number of nodes that only the new
            # config allows is no error of the caller: the master answers it with one that can be retried.
            voters = self._node.config.voters if concern.isdigit() else master.settings.voters
            nodes = resolve(concern, voters=voters)
        except ServiceError as error:
            if isinstance(error, Forbidden):
                _trace_refusal(call, frame.messages.ids)
            self.refuse(results, error, sequence=frame.sequence, message_count=message_count)
            return None
        if refusal is not None:
            _trace_refusal(call, [frame.messages.ids[index] for index in refusal.refused])

        began = time.monotonic()
        label = str(nodes) if concern.isdigit() else concern  # "2" and "002" must not make two series of a metric
        weight = 1 + message_count // WEIGHT_MESSAGES + kept_bytes // WEIGHT_BYTES
        pending = results.expect(frame.sequence, weight=weight)

        def answered(result: FrameResult) -> None:
            duration_s = time.monotonic() - began
            if refusal is not None:
                result = refusal.complete(result)
            self.counts.answered(result, messages=message_count, write_concern=label, duration_s=duration_s)
            call.trace.compared(result.comparisons)
            if delay_s := self._throttle.charge(results.author, result, now=time.monotonic()):
                text = f"responses to {results.author} are delayed: it keeps causing ID conflicts; check its IDs"
                self._limit_log.reached("conflicts", text, principal=results.author)
                results.answer_later(pending, result, delay_s=delay_s)
            else:
                results.answered(pending, result)

        timeout_s = frame.timeout_ms / 1000 if frame.timeout_ms else defaults.timeout_s
        pending.ticket = self._runtime.submit(
            frame.messages if refusal is None else refusal.allowed_of(frame.messages),
            author=results.author,
            nodes=nodes,
            deadline=asyncio.get_running_loop().time() + min(timeout_s, MAX_TIMEOUT_S),
            answered=answered,
            expected_size=frame.expected_size,
            more_until=self._arrivals.expected_until,
        )
        return pending.ticket

    def refuse(self, results: PostResults, error: ServiceError, *, sequence: int, message_count: int) -> None:
        """Answer the frame with this sequence number with an error, and count that."""
        self.counts.by_code[error.code] += message_count
        if isinstance(error, TooLarge):
            self._limit_log.reached("size", error.message, principal=results.author)
        results.refused(sequence, error)


def _trace_refusal(call: Call, ids: Sequence[str]) -> None:
    """Tell the audit which messages get 403."""
    if call.rpc is rpcs.POST:  # the whole call fails, which the gate counts
        call.trace.asked(Filter(id=ids[0]))
    else:
        call.trace.refused_messages(ids)
