"""Tests for token bucket rate limiting: all-or-nothing frame admission, debt and retry delays."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial

import pytest

from replicad.server.node.rate_limit import MAX_BUCKETS, Rate, Rates


@dataclass
class Limited:
    """Buckets with the rates of a config."""

    own: Rate
    total: Rate
    burst_s: float
    rates: Rates = field(default_factory=Rates)

    def admit(self, name: str, *, messages: int, size_bytes: int, now: float) -> tuple[float, str]:
        return self.rates.admit(
            name,
            individual=self.own,
            total=self.total,
            burst_s=self.burst_s,
            messages=messages,
            size_bytes=size_bytes,
            now=now,
        )


def rates(own: Rate, total: Rate | None = None, *, burst_s: float = 1.0) -> Limited:
    return Limited(own, total or Rate(), burst_s)


def admit(made: Limited, messages: int, now: float, name: str = "a", size_bytes: int = 0) -> float:
    return made.admit(name, messages=messages, size_bytes=size_bytes, now=now)[0]


def test_without_a_rate_everything_is_admitted() -> None:
    made = rates(Rate())
    assert all(admit(made, 1 << 20, 0.0, size_bytes=1 << 30) == 0 for _ in range(10))


def test_a_burst_is_admitted_and_then_the_rate_applies() -> None:
    made = rates(Rate(messages=10), burst_s=2.0)
    assert [admit(made, 10, 0.0) for _ in range(2)] == [0, 0]
    assert admit(made, 1, 0.0) == pytest.approx(0.1)
    assert admit(made, 1, 0.05) == pytest.approx(0.05)
    assert admit(made, 1, 0.1) == 0


def test_an_oversized_frame_is_admitted_by_a_full_bucket_and_leaves_a_debt() -> None:
    made = rates(Rate(messages=10))
    assert admit(made, 50, 0.0) == 0
    assert admit(made, 1, 0.0) == pytest.approx(4.1)
    assert admit(made, 50, 4.0) == pytest.approx(1.0)
    assert admit(made, 50, 5.0) == 0


def test_a_frame_is_admitted_after_the_reported_delay() -> None:
    made = rates(Rate(messages=7), burst_s=0.5)
    admit(made, 100, 0.0)
    wait_s = admit(made, 3, 0.0)
    assert admit(made, 3, wait_s * 0.99) > 0
    assert admit(made, 3, wait_s + 1e-9) == 0


def test_frame_rejected_by_one_bucket_is_charged_to_none() -> None:
    made = rates(Rate(messages=10), Rate(messages=15))
    assert admit(made, 8, 0.0, "a") == 0
    assert made.admit("a", messages=5, size_bytes=0, now=0.0) == (0.3, "messages per second for a")
    assert made.rates._buckets["", "messages"].wait_s(7, 0.0) == 0


def test_writer_exhausting_total_rate_does_not_starve_another() -> None:
    rates, total = Rates(), Rate(messages=100)

    def wait_s(name: str, messages: int, now: float) -> float:
        return rates.admit(
            name, individual=Rate(), total=total, burst_s=1, messages=messages, size_bytes=0, now=now, writers=2
        )[0]

    assert wait_s("flood", 8000, 0.0) == 0
    assert [wait_s("shop", 50, float(second)) for second in range(10)] == [0] * 10
    assert wait_s("shop", 50, 9.0) == pytest.approx(1.0)
    assert wait_s("flood", 1, 9.0) > 70


def test_bytes_are_limited_like_messages() -> None:
    made = rates(Rate(size_bytes=1000))
    assert admit(made, 1, 0.0, size_bytes=1000) == 0
    assert made.admit("a", messages=1, size_bytes=500, now=0.0) == (0.5, "bytes per second for a")


def test_a_clock_that_steps_back_adds_no_tokens() -> None:
    made = rates(Rate(messages=10))
    admit(made, 10, 100.0)
    assert admit(made, 1, 50.0) > 0


def test_changed_rate_starts_with_a_full_bucket() -> None:
    made = rates(Rate(messages=10))
    admit(made, 100, 0.0)
    made.own = Rate(messages=20)
    assert admit(made, 20, 0.0) == 0


def test_memory_for_principals_is_bounded() -> None:
    made = rates(Rate(messages=1))
    for number in range(MAX_BUCKETS + 10):
        admit(made, 1, 0.0, f"p{number}")
    assert len(made.rates._buckets) == MAX_BUCKETS


@pytest.mark.parametrize(("total", "admitted"), [(Rate(), 60), (Rate(messages=5), 10)])
def test_a_principals_burst_does_not_extend_the_total_limit(total: Rate, admitted: int) -> None:
    admit = partial(Rates().admit, "a", individual=Rate(messages=1), total=total, burst_s=2, individual_burst_s=60)
    assert sum(admit(messages=1, size_bytes=0, now=0) == (0, "") for _ in range(100)) == admitted
