"""The public service replicad.v1.Log. It uses the handlers of the internal service, or forwards to the master."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, closing

from replicad.config.live import LiveConfig
from replicad.core.settings import READ_BYTES
from replicad.errors import NotMaster, OutcomeUnknown, ServiceError, SizeMismatch, Unavailable
from replicad.log.parsing import parse_request
from replicad.log.results import FrameResult
from replicad.node.runtime import Runtime
from replicad.services.post.service import PostMethods
from replicad.services.reading import READ_WAIT_S, TAIL_HEARTBEAT_S, ReadMethods, confirm_master
from replicad.services.search.searching import Searching
from replicad.services.status import StatusMethods
from replicad.transport.forwarding import ACCEPTED, RETRY_S, Forwarder
from replicad.transport.gate import Context
from replicad.v1 import log_pb2 as pb
from replicad.wire import public
from replicad.wire.posts import Admit, PostFrame

PUBLIC = "/replicad.v1.Log"


class PublicMethods:
    """Handles the methods of proto/replicad/v1/log.proto."""

    def __init__(
        self,
        runtime: Runtime,
        live: LiveConfig,
        *,
        posting: PostMethods,
        reading: ReadMethods,
        searching: Searching,
        status: StatusMethods,
        forwarder: Forwarder,
    ) -> None:
        self._runtime, self._live, self._forwarder = runtime, live, forwarder
        self._posting, self._reading, self._searching, self._status = posting, reading, searching, status

    async def post(self, request: bytes, author: str) -> bytes:
        """Handle Post."""
        try:
            return await self._post_here(request, author)
        except NotMaster as refusal:
            return await self._forwarder.unary(f"{PUBLIC}/Post", request, author, refusal)

    async def _post_here(self, request: bytes, author: str) -> bytes:
        self._posting.check_master()
        master, config = self._runtime.machine, self._live.config
        result = await self._posting.post(request, author)
        if isinstance(result.error, SizeMismatch):
            # If this master was replaced without noticing it, its successor may have applied an earlier attempt.
            await confirm_master(self._runtime, config, "a post with expected_size", READ_WAIT_S)
            if self._runtime.machine is not master:
                raise Unavailable("the master has just changed; try again", retry_after_s=RETRY_S)
        if result.error or result.errors:
            raise result.error or result.errors[0][1]
        [run] = result.runs
        return pb.PostResponse(offset=run.first_offset, duplicate=run.duplicate, nodes=result.nodes).SerializeToString()

    def post_stream(self, requests: AsyncIterator[bytes], context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle PostStream."""
        try:
            self._posting.check_master()
        except NotMaster as refusal:
            return self._forwarder.stream(f"{PUBLIC}/PostStream", requests, author, refusal)
        return self._post_stream_here(context, author)

    async def _post_stream_here(self, context: Context, author: str) -> AsyncGenerator[bytes, None]:
        await context.send_initial_metadata((ACCEPTED,))
        has_results = False
        try:
            responses = self._posting.responses(context, author, self._next_frame, _encode_results)
            async with aclosing(responses):
                async for response in responses:
                    has_results = True
                    yield response
        except ServiceError as exc:
            if has_results:  # some libraries report the status before the last responses
                raise OutcomeUnknown(exc.message) from exc
            raise

    def _next_frame(self, request: bytes, *, payload_bytes: int, frame_bytes: int, admit: Admit) -> PostFrame:
        try:
            self._posting.check_master()
        except NotMaster as exc:
            raise Unavailable("the master has changed; open a new stream", retry_after_s=RETRY_S) from exc
        return public.decode_post_stream(request, payload_bytes=payload_bytes, frame_bytes=frame_bytes, admit=admit)

    async def list_records(self, request: bytes, context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle List as a stream of one response, which counts for the caller's quota until it is sent."""
        del context
        query = public.decode_list(request)
        with closing(self._reading.quota.share(author)) as share:
            try:
                size = await self._reading.readable_size(query.level, query.min_size)
            except NotMaster as refusal:
                await self._reading.readable_size("committed", query.min_size)  # wait without holding the quota
                await share.take(READ_BYTES)
                response = await self._forwarder.unary(f"{PUBLIC}/List", request, author, refusal)
                share.give(READ_BYTES - len(response))
            else:
                page, stop = pb.ListResponse(size=size, begin=self._runtime.store.begin), min(size, query.before_offset)
                self._reading.check_kept(first := page.begin if query.from_offset is None else query.from_offset)
                offsets = range(first, max(stop, first))
                left = await self._searching.fill(page, query, offsets[::-1] if query.newest_first else offsets, share)
                page.next_offset = left.start + query.newest_first
                page.has_more, page.stale = bool(left), self._reading.is_stale(query.level)
                response = page.SerializeToString()
            yield response

    async def tail(self, request: bytes, context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle Tail."""
        del context
        query, runtime = public.decode_tail(request), self._runtime
        offset = runtime.store.begin if query.from_offset is None else query.from_offset
        while True:
            page = pb.TailResponse(begin=runtime.store.begin)
            with closing(self._reading.quota.share(author)) as share:
                offsets = range(offset, max(offset, await runtime.visible_size(query.level)))
                page.next_offset = (await self._searching.fill(page, query, offsets, share)).start
                page.stale = self._reading.is_stale(query.level)
                yield page.SerializeToString()
            offset = page.next_offset
            del page  # free the memory during the wait
            has_more = await runtime.wait_for_size(query.level, offset + 1, TAIL_HEARTBEAT_S)
            if has_more and await runtime.visible_size(query.level) <= offset:  # a full disk cannot record the commit
                await asyncio.sleep(TAIL_HEARTBEAT_S)

    async def outcome(self, request: bytes, author: str) -> bytes:
        """Handle Outcome."""
        try:
            return (await self._status.find(parse_request(pb.OutcomeRequest, request).id, author)).SerializeToString()
        except NotMaster as refusal:
            return await self._forwarder.unary(f"{PUBLIC}/Outcome", request, author, refusal)

    async def status(self, request: bytes, author: str) -> bytes:
        """Handle Status."""
        del author
        parse_request(pb.StatusRequest, request)
        return public.encode_status(await self._status.report())


def _encode_results(results: list[FrameResult]) -> list[bytes]:
    return list(map(public.encode_post_stream, results))
