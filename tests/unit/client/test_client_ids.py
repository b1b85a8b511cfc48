"""Tests for UUIDv7 ID generation: the RFC 9562 layout and monotonicity."""

from __future__ import annotations

import threading
import uuid

from replicad.client.ids import UuidV7Source
from replicad.log.record import id_fault


def source(*times_ms: int) -> UuidV7Source:
    """Return an id source whose clock yields these times and whose random bits are all ones."""
    clock = iter(times_ms)
    return UuidV7Source(now_ms=lambda: next(clock), random_bits=lambda count: (1 << count) - 1)


def test_an_id_is_a_uuid7_with_a_timestamp_prefix() -> None:
    made = uuid.UUID(source(1_700_000_000_123).one())
    assert (made.version, made.variant) == (7, uuid.RFC_4122)
    assert made.int >> 80 == 1_700_000_000_123


def test_a_generated_id_is_a_valid_message_id() -> None:
    made = UuidV7Source().one()
    assert id_fault(made) is None
    assert str(uuid.UUID(made)) == made


def test_ids_increase_when_the_clock_stops_or_steps_back() -> None:
    ids = source(5, 5, 3, 6)
    made = [ids.one(), *ids.many(3), ids.one(), ids.one()]
    assert made == sorted(set(made))
    assert [uuid.UUID(each).int >> 80 for each in made] == [5, 5, 5, 5, 5, 6]


def test_a_millisecond_that_runs_out_of_ids_borrows_from_the_next() -> None:
    ids = source(5, 5)
    first = ids.many(1 << 10)
    ids._low = (1 << 48) - 2
    second = ids.many(3)
    assert first[-1] < second[0]
    assert uuid.UUID(second[0]).int >> 80 == 6
    assert len(set(second)) == 3


def test_ids_from_many_threads_are_unique() -> None:
    ids, made = UuidV7Source(), []

    def work() -> None:
        made.extend([*ids.many(500), *(ids.one() for _ in range(500))])

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(set(made)) == 4000


def test_a_call_inside_another_one_does_not_wait_and_gets_its_own_id() -> None:
    made: list[str] = []

    def interrupted_clock() -> int:
        if not made:
            made.append("")
            made[0] = ids.one()
        return 5

    ids = UuidV7Source(now_ms=interrupted_clock)
    assert ids.one() != made[0] != ""


def test_a_reset_source_does_not_continue_its_sequence() -> None:
    ids = source(5, 5)
    before = ids.one()
    ids.forget()
    assert ids.one() == before  # same time and random bits: no state was kept
