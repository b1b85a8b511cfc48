"""Tests for throttling failed authentication attempts: delays, bounded memory and exempt callers."""

from __future__ import annotations

import asyncio

import pytest

from replicad.config.tuning import Tuning
from replicad.errors import RateLimited
from replicad.process.logger import get_logger
from replicad.security.guard import ADDRESSES, FORGET_S, TRUSTED, Guard, host_of
from replicad.security.roles import LoginRejected

REFUSED = LoginRejected("wrong")
WAITING = 64


class Clock:
    now = 1000.0

    def __call__(self) -> float:
        return self.now


def guard(*, free: int = 2, longest_s: float = 1.0, clock: Clock | None = None) -> Guard:
    tuning = Tuning(auth_failures=free, auth_waiting=WAITING, auth_delay_s=longest_s)
    return Guard(tuning, get_logger("test"), clock=clock or Clock())


def test_the_delay_doubles_after_the_free_failures_up_to_a_maximum() -> None:
    made = guard()
    assert [made._count_failure("x") for _ in range(8)] == [0, 0, 0.1, 0.2, 0.4, 0.8, 1.0, 1.0]
    assert made._count_failure("y") == 0


def test_a_minute_without_a_failure_resets_the_delay() -> None:
    clock = Clock()
    made = guard(free=0, clock=clock)
    made._count_failure("x")
    assert made._count_failure("x") == 0.2
    clock.now += FORGET_S + 1
    assert made._count_failure("x") == 0.1


async def test_too_many_waiters_block_new_but_not_authenticated_connections() -> None:
    made = guard(free=0, longest_s=30.0)
    for _ in range(10):
        made._count_failure("1.2.3.4")
    made.succeeded("ipv4:1.2.3.4:1")
    tasks = [asyncio.create_task(made.failed(f"ipv4:1.2.3.4:{port}", REFUSED)) for port in range(2, WAITING + 2)]
    await asyncio.sleep(0)
    made.check("ipv4:1.2.3.4:1")
    made.check("ipv4:1.2.3.5:1")
    with pytest.raises(RateLimited) as caught:
        made.check("ipv4:1.2.3.4:9999")
    assert caught.value.retry_after_s
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    made.check("ipv4:1.2.3.4:9999")


async def test_a_failed_authentication_removes_the_trust_in_a_connection() -> None:
    made = guard()
    made.succeeded("ipv4:1.2.3.4:1")
    await made.failed("ipv4:1.2.3.4:1", REFUSED)
    assert not made.trusted


def test_memory_is_bounded() -> None:
    made = guard()
    for number in range(ADDRESSES + 10):
        made._count_failure(str(number))
        made.succeeded(str(number))
    assert (len(made._failures), len(made.trusted)) == (ADDRESSES, TRUSTED)


@pytest.mark.parametrize(
    ("peer", "address"),
    [
        ("ipv4:10.1.2.3:5000", "10.1.2.3"),
        ("ipv6:[::1]:5000", "::1"),
        ("ipv6:%5B2001:db8:1:2:3::4%5D:5000", "2001:db8:1:2::/64"),
        ("ipv6:[::ffff:10.1.2.3]:5000", "10.1.2.3"),
        ("unix:/run/x", "unix"),
        ("ipv4:nonsense", "ipv4"),
        ("", ""),
    ],
)
def test_the_host_is_parsed_from_a_peer_address(peer: str, address: str) -> None:
    assert host_of(peer) == address
