"""When and where to try again."""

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
    """Chance that always takes the upper end."""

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


def test_each_address_is_tried_once_at_once_and_then_with_growing_delays() -> None:
    way = route("a", "b", "c")
    steps = [(way.failed(), way.current) for _ in range(5)]
    assert [address for _, address in steps] == ["b", "c", "a", "b", "c"]
    assert [delay for delay, _ in steps] == [0.0, 0.0, 0.0, FIRST_DELAY_S, 2 * FIRST_DELAY_S]


def test_a_named_master_is_gone_to_at_once_even_if_it_was_not_configured() -> None:
    way = route("a", "b")
    assert way.failed("elsewhere") == 0.0
    assert way.current == "elsewhere"


def test_when_the_named_master_is_no_good_the_configured_addresses_are_tried() -> None:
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


def test_nodes_that_name_each_other_the_master_do_not_make_us_spin() -> None:
    way = route("a", "b")
    delays = [way.failed("b" if way.current == "a" else "a") for _ in range(8)]
    assert delays[2:] == [next_delay(attempt, Highest()) for attempt in range(6)]


def test_delays_stay_short_while_a_node_expects_a_master_and_a_new_master_is_tried_at_once() -> None:
    way = route("a", "b", "c")
    assert max(way.failed(fast_retry=way.current == "b") for _ in range(30)) == 0.05
    assert max(way.failed() for _ in range(4)) == 1.0
    assert way.failed("c") == 0.0


def test_success_forgets_the_failures() -> None:
    way = route("a")
    way.failed()
    assert way.failed() > 0
    way.succeeded()
    assert way.failed() == 0.0


def test_a_route_of_one_address_stays_there() -> None:
    way = route("a")
    way.failed()
    assert way.current == "a"


@pytest.mark.parametrize("kind", SERVICE_ERRORS.values())
def test_only_errors_that_may_mend_themselves_are_tried_again(kind: type[ServiceError]) -> None:
    expected = kind in (NotMaster, Unavailable, RateLimited, OutcomeUnknown, InternalError)
    assert may_retry(kind()) is expected


@pytest.mark.parametrize("kind", [StorageFull, WriteConcernTimeout])
def test_what_a_person_must_repair_is_tried_again_only_with_much_time_left(kind: type[ServiceError]) -> None:
    assert may_retry(kind(), left_s=60.0)
    assert not may_retry(kind(), left_s=5.0)


def test_an_error_of_a_later_release_that_says_not_applied_is_final() -> None:
    error = InternalError("451 SEALED")
    error.applied = Applied.NO
    assert not may_retry(error)


def test_an_own_instance_has_all_that_the_original_says() -> None:
    original = Unavailable("x", offset=3, nodes=2, master="m", master_address="a", retry_after_s=1.5)
    original.applied = Applied.UNKNOWN
    original.__cause__ = ValueError("why")
    twin = copy_error(original)
    assert twin is not original
    assert vars(twin) == vars(original)
    assert twin.__cause__ is original.__cause__
    assert copy_error(original, "y").message == "y"


def test_of_several_that_met_the_same_failure_one_moves_on() -> None:
    way = route("a", "b")
    for _ in range(2):  # the second would lead back
        way.failed(tried="a")
        assert way.current == "b"
    way.failed("", "a")
    assert way.current == "b"
