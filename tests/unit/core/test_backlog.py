"""Tests for the limit on how far a writer may run ahead of the workers."""

import pytest

from replicad.core.backlog import Backlog
from tests.support.builders import messages

LIMIT_BYTES, STEP_S = 64 << 20, 0.01
FRAME = messages("id", payloads=[bytes(1_000_000)])


@pytest.mark.parametrize("link_bytes_per_s", [1e6, 6e6, 30e6])
def test_a_writer_fills_a_slow_link_and_delays_others_by_about_a_second(link_bytes_per_s: float) -> None:
    backlog, tip, sent_bytes, longest_s = Backlog(), 0, 0.0, 0.0
    for step in range(1000):
        while backlog.has_room("bulk", LIMIT_BYTES):
            tip += 1
            backlog.acquire("bulk", FRAME)
            backlog.appended("bulk", FRAME, end=tip)
        assert backlog.has_room("shop", LIMIT_BYTES)
        longest_s = max(longest_s, (tip * FRAME.size_bytes - sent_bytes) / link_bytes_per_s)
        sent_bytes = min(sent_bytes + link_bytes_per_s * STEP_S, tip * FRAME.size_bytes)
        backlog.committed(int(sent_bytes // FRAME.size_bytes), step * STEP_S)
    assert longest_s <= 1 + 2 * FRAME.size_bytes / link_bytes_per_s
    assert sent_bytes >= 0.95 * link_bytes_per_s * 1000 * STEP_S
