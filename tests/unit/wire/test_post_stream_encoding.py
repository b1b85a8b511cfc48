"""Test the shortcuts in decoding and answering a PostStream request."""

from __future__ import annotations

import pytest

from replicad.errors import BadRequest, ServiceError
from replicad.log.results import FrameResult, Run
from replicad.v1 import log_pb2 as pb
from replicad.wire.posts import FRAME_HEADERS, checked_messages
from replicad.wire.public import encode_post_stream


@pytest.mark.parametrize("first", [0, 1, 100, (1 << 14) - 5, (1 << 35) - 200])
def test_results_from_a_template_have_the_right_offsets(first: int) -> None:
    runs = [Run(0, 300, first, False), Run(301, 2, 7, True)]
    result = FrameResult(runs=runs, errors=[(300, BadRequest("invalid"))], nodes=2)
    *posted, failed, repeated, last = pb.PostStreamResponse.FromString(encode_post_stream(result)).results
    assert [(each.posted.offset, each.posted.nodes) for each in posted] == [(first + step, 2) for step in range(300)]
    assert failed.HasField("error")
    assert [(each.posted.offset, each.posted.duplicate) for each in (repeated, last)] == [(7, True), (8, True)]


def test_repeated_header_sets_count_toward_the_limit() -> None:
    headers = {f"key-{number}": "" for number in range(64)}
    messages = [pb.Message(id=str(number), headers=headers) for number in range(FRAME_HEADERS // 64 + 1)]
    with pytest.raises(ServiceError, match="headers"):
        checked_messages(messages, payload_bytes=1 << 20, frame_bytes=1 << 30)
