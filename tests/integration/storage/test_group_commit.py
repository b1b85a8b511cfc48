"""Test that unary posts that arrive together are committed in one batch."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from typing import Any

import pytest

from replicad.v1 import log_pb2 as pb
from replicad.wire.frames import decode_batch
from replicad.wire.v1 import log_pb2 as internal
from tests.support.nodes import PATIENT
from tests.support.public_log import PublicLog
from tests.support.rawlog import CALL_S, RawLog


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    return {**PATIENT, "tuning": {"gather_s": 3600.0}}


async def begun(log: RawLog) -> Any:
    """Return a call of Post that the node has begun to handle. Its request is not sent yet."""
    call: Any = log.channel.stream_unary("/replicad.v1.Log/Post")(metadata=log.metadata, timeout=CALL_S)
    await asyncio.sleep(0)  # lets the call send its metadata
    await log.status()  # the node accepts the calls of a connection in order
    return call


async def test_a_post_waits_for_a_call_that_has_begun_but_never_for_itself(logs: dict[str, RawLog]) -> None:
    log = logs["node-1"]
    size = (await PublicLog(log).post()).offset + 1
    calls = [await begun(log) for _ in range(3)]
    for call in calls:  # each id is the greatest so far, so it is not looked up on disk
        assert (await log.status()).size == size
        await call.write(pb.PostRequest(id=f"~~{time.time_ns()}").SerializeToString())
        await call.done_writing()
    assert sorted([pb.PostResponse.FromString(await call).offset for call in calls]) == [size, size + 1, size + 2]
    request = internal.StoredRequest(from_offset=size).SerializeToString()
    method: Any = log.channel.unary_unary("/replicad.wire.v1.Log/Batches")
    stored = internal.StoredResponse.FromString(await method(request, metadata=log.metadata))
    assert [decode_batch(batch).count for batch in stored.batches] == [3]
