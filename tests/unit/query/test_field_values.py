"""Tests for matching field values against patterns, ranges and networks, and for parsing event times."""

from __future__ import annotations

from fnmatch import fnmatchcase
from itertools import product

import pytest

from replicad.query.conditions import HasValue
from replicad.query.values import Pattern, ValueTest
from tests.support.queries import NOON_MS, checked_parse, event_time_ms

MANY_DIGITS = "9" * (1 << 20)


def value_test(source: str) -> ValueTest:
    condition = checked_parse(f"field:{source}")
    assert isinstance(condition, HasValue)
    return condition.test


@pytest.mark.parametrize(
    ("source", "accepted", "others"),
    [
        ("Delete*", ["Delete", "delete\nx"], ["xDelete"]),
        (">=400", ["400", "4e2", "+400.0", "0500"], ["399.99999999999999999999999999999999", "50", "-500", ""]),
        (">0", [".5"], ["0", "-0", "nan", "Infinity", "1_0", " 1", "1\n", "0x1", "\u0663", "true"]),
        (">9007199254740992", ["9007199254740993"], ["9007199254740992"]),
        ("[-1 TO 0.1]", ["-1", "0.1", "1e-1"], ["-1.1", "0.10000000000000001"]),
        ("<5", ["4.9"], ["5"]),
        (">1e999999", ["1e999999999", MANY_DIGITS, f"1e{MANY_DIGITS}"], [f"0e{MANY_DIGITS}", f"{MANY_DIGITS}x"]),
        (">0", [f"1e-{MANY_DIGITS}"], [f"-1e{MANY_DIGITS}"]),
        ("[10 TO 10]", ["1e" + "0" * 100 + "1"], []),
        ("<=2026-12-01", ["2026-12-01T23:59:59.999999999Z", "1796126400", "1960-01-01"], ["2026-12-01T23:30-01", "5"]),
        (">2026-12-01T12:00:00Z", ["2026-12-01T12:00:00.000000001Z"], ["2026-12-01T12:00:00Z", MANY_DIGITS]),
        ("10.0.0.0/8", ["10.0.0.0", "10.255.255.255", "10.0.0.0/8"], ["11.0.0.0", "110.0.0.1", "10.1.2", "::a00:1"]),
        ("10.1.2.3/32", ["10.1.2.3:22", "::ffff:10.1.2.3", "[::ffff:a01:203]:22"], ["10.1.2.3:x", MANY_DIGITS]),
        ('"10.0.0.0/8"', ["10.0.0.0/8"], ["10.1.2.3"]),
        ("2001:db8::1", ["2001:0DB8:0:0:0:0:0:1", "[2001:db8::1]:443", "2001:db8::1%eth0"], ["2001:db8::1:443"]),
        ("2001:db8::/32", ["2001:db8:1::99"], ["2001:db9::", "32.1.13.184", "[2001:db8::1"]),
        ("*9" * 100 + "*x*", [f"{MANY_DIGITS}x"], [MANY_DIGITS]),
    ],
)
def test_a_condition_accepts_only_its_values(source: str, accepted: list[str], others: list[str]) -> None:
    test = value_test(source)
    assert list(map(test.accepts, accepted + others)) == [True] * len(accepted) + [False] * len(others)
    assert all(needle.lower() in value.lower() for needle in test.needles() for value in accepted)


def test_a_pattern_matches_as_in_a_shell() -> None:
    values = ["".join(letters) for length in range(6) for letters in product("ab", repeat=length)]
    for count in (2, 3, 4):
        for pieces in product(["", "a", "ab"], repeat=count):
            for value in values:
                assert Pattern(pieces).accepts(value) == fnmatchcase(value, "*".join(pieces))


def test_the_usual_spellings_of_a_time_are_read() -> None:
    ms_after_noon = {
        "2026-12-01T12:00:00Z": 0,
        "2026-12-01t12:00:00.123999999z": 123,
        "2026-12-01T17:30:00.5+05:30": 500,
        "2026-12-01T08:30:00-0330": 0,
        "2026-12-01 13:00:00+01": 0,
        "2026-12-01 12:00:00,123": 123,
        "2026-12-01 12:00:00.123 UTC": 123,
        "2026-12-01 13:00:00.123 +0100 CET m=+0.000012": 123,
        "2026-12-01 15:00:00 +0300 +03": 0,
        "2026-12-01T13:00+01:00[Europe/Berlin]": 0,
        "2026-12-01T11:59:60Z": 0,
        "2026/12/01 12:00:00": 0,
        "20261201T120000Z": 0,
        "2026-12-01": -12 * 3_600_000,
        "[01/Dec/2026:13:00:00 +0100]": 0,
        "Tue, 1 Dec 2026 12:00:00 GMT": 0,
        "Dec 1, 2026, 12:00:00 PM": 0,
        "2026-12-01 1:00 p.m. (UTC+1)": 0,
        "2026-12-01 13:00:00.123 Europe/Berlin": 123,
        "Tue Dec 01 2026 13:00:00 GMT+0100 (Central European Standard Time)": 0,
        "1796126400": 0,
        "1796126400.123": 123,
        "1.7961264001239e+09": 123,
        "1796126400123": 123,
        "1796126400123999": 123,
        "1796126400123999999": 123,
    }
    for value, offset_ms in ms_after_noon.items():
        assert event_time_ms(value) == NOON_MS + offset_ms, value


def test_a_doubtful_or_impossible_time_is_none() -> None:
    doubtful = ["", "12:00:00", "Dec  1 12:00:00", "01/12/2026", "2026-12-01 12:00:00 CST", "2026-12-01 13:00:00 AM"]
    impossible = ["2026-02-30T12:00:00Z", "2026-12-01T25:00:00Z", "2026-12-01T12:00:00+99:00", "0000-01-01"]
    out_of_range = ["0001-01-01T00:00:00+01:00", "1969-12-31T23:59:59Z", "9999-12-31T23:59:59-01:00"]
    numbers = ["0.25", "20261201", "20261201120000", "946684799", "4102444800", "-1796126400", "1e999999999", "nan"]
    for value in doubtful + impossible + out_of_range + numbers:
        assert event_time_ms(value) is None, value
    assert event_time_ms("946684800") == 946_684_800_000
    assert event_time_ms("4102444799999") == 4_102_444_799_999
