"""Tests for retry delays and address selection."""

from __future__ import annotations

from random import Random

import pytest

from replicad.client.retry import FIRST_DELAY_S, MAX_DELAY_S, Route, copy_error, may_retry, next_delay
from replicad.errors import (
    SERVICE_ERRORS,
    Applied,
    InternalError,
    NotMaster,
    OutcomeUnknown,
    RateLimited,
    ServiceError,
    StorageFull,
    Unavailable,
    WriteConcernTimeout,
)


class Highest(Random):
    """A random source that always returns the upper bound."""

    def uniform(self, a: float, b: float) -> float:
        return b


def route(*addresses: str) -> Route:
    return Route(addresses, Highest())


def test_delays_double_up_to_a_ceiling() -> None:
    delays = [next_delay(attempt, Highest()) for attempt in range(10)]
    assert delays[:3] == [FIRST_DELAY_S, 2 * FIRST_DELAY_S, 4 * FIRST_DELAY_S]
    assert delays[-1] == MAX_DELAY_S
    assert next_delay(10**9, Highest()) == MAX_DELAY_S


def test_delays_have_jitter() -> None:
    delays = {next_delay(9, Random(seed)) for seed in range(200)}
    assert min(delays) < 0.6 * MAX_DELAY_S < 0.9 * MAX_DELAY_S < max(delays)


def test_each_address_is_tried_once_without_delay_and_then_with_backoff() -> None:
    way = route("a", "b", "c")
    steps = [(way.failed(), way.current) for _ in range(5)]
    assert [address for _, address in steps] == ["b", "c", "a", "b", "c"]
    assert [delay for delay, _ in steps] == [0.0, 0.0, 0.0, FIRST_DELAY_S, 2 * FIRST_DELAY_S]


def test_redirect_is_followed_immediately_even_to_an_unconfigured_address() -> None:
    way = route("a", "b")
    assert way.failed("elsewhere") == 0.0
    assert way.current == "elsewhere"


def test_a_failed_redirect_falls_back_to_the_configured_addresses() -> None:
    way = route("a", "b")
    way.failed("elsewhere")
    way.failed()
    assert way.current == "b"
    way.failed()
    assert way.current == "a"


def test_a_node_that_knows_no_master_or_names_itself_is_left_for_the_next() -> None:
    way = route("a", "b")
    way.failed("")
    assert way.current == "b"
    way.failed("b")
    assert way.current == "a"


def test_a_redirect_loop_does_not_cause_busy_retries() -> None:
    way = route("a", "b")
    delays = [way.failed("b" if way.current == "a" else "a") for _ in range(8)]
    assert delays[2:] == [next_delay(attempt, Highest()) for attempt in range(6)]


def test_delays_stay_short_during_an_election_and_a_new_master_is_tried_immediately() -> None:
    way = route("a", "b", "c")
    assert max(way.failed(fast_retry=way.current == "b") for _ in range(30)) == 0.05
    assert max(way.failed() for _ in range(4)) == 1.0
    assert way.failed("c") == 0.0


def test_success_resets_the_backoff() -> None:
    way = route("a")
    way.failed()
    assert way.failed() > 0
    way.succeeded()
    assert way.failed() == 0.0


def test_a_route_with_one_address_keeps_using_it() -> None:
    way = route("a")
    way.failed()
    assert way.current == "a"


@pytest.mark.parametrize("kind", SERVICE_ERRORS.values())
def test_only_transient_errors_are_retried(kind: type[ServiceError]) -> None:
    expected = kind in (NotMaster, Unavailable, RateLimited, OutcomeUnknown, InternalError)
    assert may_retry(kind()) is expected


@pytest.mark.parametrize("kind", [StorageFull, WriteConcernTimeout])
def test_errors_that_need_an_operator_are_retried_only_with_a_long_timeout(kind: type[ServiceError]) -> None:
    assert may_retry(kind(), left_s=60.0)
    assert not may_retry(kind(), left_s=5.0)


def test_an_unknown_error_code_that_says_not_applied_is_final() -> None:
    error = InternalError("451 SEALED")
    error.applied = Applied.NO
    assert not may_retry(error)


def test_a_copied_error_keeps_all_fields() -> None:
    original = Unavailable("x", offset=3, nodes=2, master="m", master_address="a", retry_after_s=1.5)
    original.applied = Applied.UNKNOWN
    original.__cause__ = ValueError("why")
    twin = copy_error(original)
    assert twin is not original
    assert vars(twin) == vars(original)
    assert twin.__cause__ is original.__cause__
    assert copy_error(original, "y").message == "y"


def test_concurrent_failures_advance_the_route_only_once() -> None:
    way = route("a", "b")
    for _ in range(2):  # the second would lead back
        way.failed(tried="a")
        assert way.current == "b"
    way.failed("", "a")
    assert way.current == "b"
