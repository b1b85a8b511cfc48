"""The post RPCs: the public Post and PostStream, and the internal streaming RPC used by replicad's own clients.

``Intake`` checks each frame against the limits and submits it to the master. The master's result groups messages with
consecutive offsets into *runs*.

Handlers do their work in the caller's time slice, so that it is charged to the caller's CPU share.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing

from replicad.config.role import Role
from replicad.errors import (
    NotMaster,
    OutcomeUnknown,
    ServiceError,
    SizeMismatch,
    Unavailable,
)
from replicad.log.results import FrameResult
from replicad.process.metric import Metric, Values
from replicad.server.services.context import NodeContext, master_changed
from replicad.server.services.post.counts import SenderWatch
from replicad.server.services.post.intake import QUEUE_BYTES, Intake
from replicad.server.services.post.stream import PostStream
from replicad.server.services.post.unary import UnaryPosts
from replicad.server.services.restraint import RestraintService
from replicad.server.services.service import Service
from replicad.server.transport.call import Call, Methods
from replicad.server.transport.forwarding import ACCEPTED, RETRY_S
from replicad.server.transport.gate import Gate
from replicad.v1.log_pb2 import PostResponse
from replicad.wire import public, rpcs
from replicad.wire.posts import Admit, PostFrame, decode_post_frame, encode_post_results
from replicad.wire.v1.log_pb2 import PostFrameResults


class PostService(Service):
    """Handles posts on the master. On a worker, every handler raises NotMaster."""

    METRICS = (
        Metric("posts_total", "Posted messages handled by this node, by response code.", "counter", "code"),
        Metric(
            "post_duration_seconds",
            "Time from a message's arrival at the master to its response.",
            "histogram",
            "write_concern",
        ),
        Metric(
            "last_post_timestamp_seconds",
            "When this node, as the master, last acknowledged a new message from the writer; 0 if not since startup.",
            label="principal",
        ),
        Metric("queue_bytes", "Size of the messages waiting to be batched. Only on the master."),
        Metric("queue_limit_bytes", "Capacity of the post queue. Streaming posts block when it is full."),
    )

    def __init__(self, node: NodeContext, gate: Gate, restraint: RestraintService, senders: SenderWatch) -> None:
        self._node = node
        self._access = gate.access
        self._intake = Intake(node, gate, restraint, senders)
        self._unary = UnaryPosts(node, self._intake)
        self.rate_limits = self._intake.rate_limits

    def methods(self) -> Methods:
        return {rpcs.POST: self._post, rpcs.POST_STREAM: self._post_stream, rpcs.POST_FRAMES: self._post_frames}

    def metrics(self) -> Values:
        counts = self._intake.counts
        master = self._node.acting_master
        writers = self._access.principals.names_with(Role.WRITER)
        return {
            "posts_total": {str(code): count for code, count in counts.by_code.items()},
            "post_duration_seconds": {concern: histogram.copy() for concern, histogram in counts.durations.items()},
            "last_post_timestamp_seconds": {name: counts.last_post_s.get(name, 0) for name in writers},
            "queue_bytes": None if master is None else master.posts.queue_bytes,
            "queue_limit_bytes": QUEUE_BYTES,
        }

    async def _post(self, call: Call) -> bytes:
        """Handle Post."""
        node = self._node
        master = node.master_for_posts()
        result = await self._unary.post(call)
        if isinstance(result.error, SizeMismatch):
            # If this master has unknowingly been replaced, its successor may have applied an earlier attempt.
            await node.confirm_master("a post with expected_size", node.tuning.read_wait_s)
            if node.runtime.machine is not master:
                raise master_changed()
        if result.error:  # frame-level error
            raise result.error
        if result.errors:  # message-level error
            _, error = result.errors[0]
            raise error
        [run] = result.runs
        return PostResponse(offset=run.first_offset, duplicate=run.duplicate, nodes=result.nodes).SerializeToString()

    def _post_stream(self, call: Call) -> AsyncGenerator[bytes, None]:
        """Handle the public PostStream RPC.

        On a worker, NotMaster must be raised before the generator starts so that the server can forward the RPC.
        """
        self._node.master_for_posts()
        return self._public_responses(call)

    async def _public_responses(self, call: Call) -> AsyncGenerator[bytes, None]:
        """Yield the stream's responses.

        ACCEPTED is sent first, because a forwarding worker waits for it before sending any requests.
        """
        await call.context.send_initial_metadata((ACCEPTED,))
        stream = PostStream(call, self._node, self._intake, decode=self._decode_public, encode=_encode_public)
        has_sent_results = False
        try:
            async with aclosing(stream.responses()) as responses:
                async for response in responses:
                    has_sent_results = True
                    yield response
        except ServiceError as error:
            # Some client libraries report the status before the final responses. A "not applied" status would then
            # appear to refer to messages that are in fact in the log.
            if has_sent_results:
                raise OutcomeUnknown(error.message) from error
            raise

    def _decode_public(self, request: bytes, *, payload_bytes: int, frame_bytes: int, admit: Admit) -> PostFrame:
        """Decode a PostStream request.

        If this node is no longer the master, the RPC fails, because a gRPC stream cannot be forwarded once it is open.
        """
        try:
            self._node.master_for_posts()
        except NotMaster as exc:
            raise Unavailable("the master has changed; open a new stream", retry_after_s=RETRY_S) from exc
        return public.decode_post_stream(request, payload_bytes=payload_bytes, frame_bytes=frame_bytes, admit=admit)

    async def _post_frames(self, call: Call) -> AsyncGenerator[bytes, None]:
        """Handle the internal PostStream used by replicad's own clients."""
        master = self._node.master_for_posts()
        # The client waits for this response before sending, so it knows that nothing was applied if the RPC is
        # rejected.
        yield PostFrameResults(epoch=master.epoch).SerializeToString()
        stream = PostStream(call, self._node, self._intake, decode=decode_post_frame, encode=_encode_internal)
        async with aclosing(stream.responses()) as responses:
            async for response in responses:
                yield response


def _encode_public(results: list[FrameResult]) -> list[bytes]:
    return [public.encode_post_stream(result) for result in results]


def _encode_internal(results: list[FrameResult]) -> list[bytes]:
    return [encode_post_results(results)]
