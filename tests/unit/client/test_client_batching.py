"""Tests for client-side batching: grouping posts into frames, frame order and lane independence."""

from __future__ import annotations

import asyncio

from replicad.client.post.batching import WINDOW_BYTES, Lanes
from replicad.client.post.frames import CallsFrame, LaneKey
from replicad.client.post.messages import FRAME_BYTES, FRAME_MESSAGES

ONE = LaneKey("1", 10.0)
THREE = LaneKey("3", 10.0)


class Harness:
    """Lanes, and all frames that they created."""

    def __init__(self) -> None:
        self.begun: list[CallsFrame] = []
        self.lanes = Lanes(asyncio.get_running_loop(), self.begun.append)

    def add(self, key: LaneKey, message_id: str, payload: bytes = b"p") -> None:
        self.lanes.add(key, message_id, payload, b"").cancel()

    def take(self) -> list[str] | None:
        taken = self.lanes.take()
        return None if taken is None else taken.ids


async def test_posts_made_before_a_frame_is_sent_join_that_frame() -> None:
    setting = Harness()
    for message_id in "abc":
        setting.add(ONE, message_id)
    assert setting.take() == ["a", "b", "c"]
    assert setting.take() is None
    assert len(setting.begun) == 1
    assert setting.lanes.is_empty()


async def test_frames_are_split_by_write_concern_and_timeout_and_sent_in_sequence() -> None:
    setting = Harness()
    setting.add(THREE, "a")
    setting.add(ONE, "b")
    setting.add(THREE, "c")
    assert setting.take() == ["a", "c"]
    setting.add(THREE, "d")
    assert setting.take() == ["b"]
    assert setting.take() == ["d"]


async def test_a_lane_with_a_full_window_does_not_block_another() -> None:
    setting = Harness()
    setting.add(THREE, "a")
    assert setting.take() == ["a"]
    lane = setting.lanes.of(THREE)
    lane.in_flight_bytes = WINDOW_BYTES
    setting.add(THREE, "b")
    setting.add(ONE, "c")
    setting.add(THREE, "d")
    assert setting.take() == ["c"]
    assert setting.take() is None
    lane.in_flight_bytes -= 1
    assert setting.take() == ["b", "d"]


async def test_a_lane_that_the_server_asked_to_pause_waits() -> None:
    setting = Harness()
    setting.add(ONE, "a")
    lane = setting.lanes.of(ONE)
    lane.pauses = 2
    assert setting.take() is None
    lane.pauses -= 1
    assert setting.take() is None
    lane.pauses -= 1
    assert setting.take() == ["a"]


async def test_frames_are_closed_when_full_and_sent_in_order() -> None:
    setting = Harness()
    setting.lanes.of(ONE).spread_s = 60.0  # however slow this machine is now
    for index in range(FRAME_MESSAGES + 1):
        setting.add(ONE, str(index))
    setting.add(ONE, "large", b"x" * FRAME_BYTES)
    setting.add(ONE, "last")
    sizes = [len(setting.take() or []) for _ in range(4)]
    assert sizes == [FRAME_MESSAGES, 1, 1, 1]


async def test_a_frame_excludes_posts_made_much_later_than_its_first() -> None:
    """The posts of a frame share the deadline of the first."""
    setting = Harness()
    setting.add(ONE, "a")
    setting.begun[0].closes_at -= 1.0  # as if it had been begun a second ago
    setting.add(ONE, "b")
    assert setting.take() == ["a"]
    assert setting.take() == ["b"]


async def test_frames_of_completed_posts_are_not_sent() -> None:
    setting = Harness()
    setting.add(ONE, "a")
    setting.begun[0].finish()
    assert setting.lanes.is_empty()
    assert setting.take() is None
    setting.add(ONE, "b")
    setting.begun[1].finish()
    setting.add(ONE, "c")
    assert setting.take() == ["c"]


async def test_frames_that_timed_out_in_an_outage_are_dropped() -> None:
    setting = Harness()
    for index in range(FRAME_MESSAGES * 3):
        setting.add(ONE, str(index))
    for frame in setting.begun:
        frame.finish()
    assert setting.lanes.is_empty()
    assert not setting.lanes.of(ONE).ready


async def test_lanes_of_one_off_timeouts_are_dropped() -> None:
    setting = Harness()
    for index in range(1000):
        setting.add(LaneKey("1", 1.0 + index), str(index))
        setting.take()
    assert len(setting.lanes._lanes) <= 65
