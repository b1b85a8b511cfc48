from __future__ import annotations

from itertools import product
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replicad.log.position import NOTE_CHARS
from replicad.rules.notify import inert
from replicad.rules.position import note_of, start_of
from replicad.rules.windows import Windows


@given(st.lists(st.tuples(st.integers(0, 40), st.sampled_from([1, 1, 2, 1e300])), max_size=15), st.integers(0, 5))
def test_windows_agree_with_trying_every_start(records: list[tuple[int, float]], above: int) -> None:
    windows = Windows(within_ms=10, above=above)
    for number, (time_ms, weight) in enumerate(records, start=1):
        windows.add(time_ms=time_ms, weight=weight, arrival_ms=0)
        starts = range(time_ms - 9, time_ms + 1)
        sums = [sum(w for t, w in records[:number] if start <= t < start + 10) for start in starts]
        assert bool(windows.breach_at(time_ms)) == (max(sums) > above)


@pytest.mark.parametrize(("rules", "offsets"), list(product([0, 1, 60, 200], [1, 200])))
def test_no_rule_skips_records_however_many_lag(rules: int, offsets: int) -> None:
    lagging = {f"rule-{number}": 10**9 + number % offsets for number in range(rules)}
    consumer = Mock(position=2 * 10**9, note=note_of(lagging))
    assert len(consumer.note) <= NOTE_CHARS
    assert all(10**9 <= start_of(rule, consumer) <= offset for rule, offset in lagging.items())
    assert (start_of("another", consumer) == consumer.position) == ("*" not in consumer.note)


@pytest.mark.parametrize(
    ("text", "sent"),
    [
        ("192.0.2.7 2001:db8::cafe:1 Möller /usr/bin/su_do -i", "192.0.2.7 2001:db8::cafe:1 Möller /usr/bin/su_do -i"),
        ("<!channel> @everyone", "%3C!channel%3E (at)everyone"),
        ("[x](https://evil.example)", "%5Bx%5D(https(:)//evil(.)example)"),
        ("a\r\nBcc: b\u2028\u202e", "a%0D%0ABcc: b%E2%80%A8%E2%80%AE"),
        ("*a* `b` ~c~ &lt;\ud800", "%2Aa%2A %60b%60 %7Ec%7E %26lt;%3F"),
    ],
)
def test_values_are_inert(text: str, sent: str) -> None:
    assert inert(text) == sent
