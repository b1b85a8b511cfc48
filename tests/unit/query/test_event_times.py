"""Tests for the time zone, year and half of the day in timestamps, and for timestamps that omit them."""

from __future__ import annotations

import json

import pytest

from replicad.query.event import ASSUMED_YEAR, EVENT_TIME, LINE_TIME, UNDATED, Event
from replicad.query.line_defaults import LineDefaults
from tests.support.queries import event_time_ms, event_with

T = "2025-03-14T09:30:00Z"
NEW_YORK = "America/New_York"
SSHD = " web-1 sshd[7]: Failed password for root from 192.0.2.7 port 4022 ssh2"
NGINX = 'Mar 14 10:30:00 web-1 nginx: 192.0.2.7 - - [14/Mar/2025:09:30:00 +0000] "GET /admin HTTP/1.1" 403 9'


def event_of(payload: object, arrival: str = "2026-12-01", **stated: str) -> Event:
    headers = {f"event_{name}": value for name, value in stated.items()}
    content = payload.encode() if isinstance(payload, str) else payload
    return event_with(content, headers=headers, time_ms=event_time_ms(arrival))


@pytest.mark.parametrize(
    ("payload", "stated"),
    [
        ("Mar 14 09:30:00" + SSHD, {"year": "2025"}),
        ("Mar 14 05:30:00" + SSHD, {"year": "2025", "timezone": NEW_YORK}),
        ({"log": "Mar 14 15:00:00" + SSHD}, {"year": "2025", "timezone": "+0530"}),
        ({"time": "Mar 14 09:30:00"}, {"year": "2025"}),
        ("2025/03/14 06:00:00 [error] failed", {"year": "2020", "timezone": "-03:30"}),
        ({"time": "2025-03-14T10:30:00"}, {"timezone": "Europe/Berlin"}),
        ("<189>Mar 14 05:30:00.000 EDT: %SYS-5-CONFIG_I: Configured", {"year": "2025", "timezone": NEW_YORK}),
        # A complete timestamp wins.
        ("2025-03-14 10:30:00 Europe/Berlin started", {"timezone": NEW_YORK}),
        (T + SSHD, {"year": "2020", "timezone": NEW_YORK}),
        (T + SSHD, {"year": "last", "timezone": "Mars/Olympus"}),
        ({"time": "Mar  1 00:00:00", "ts": 1741944600}, {"timezone": NEW_YORK}),
        ({"UtcTime": "2025-03-14 09:30:00"}, {"timezone": NEW_YORK}),
        ("Mar 14 2025 09:30:00 UTC: %ASA-6-302013: Built", {"timezone": NEW_YORK}),
        ("<189>Mar 14 09:30:00.000 UTC: %SYS-5-CONFIG_I: Configured", {"year": "2025", "timezone": NEW_YORK}),
        (NGINX, {}),
        (NGINX, {"year": "2020", "timezone": NEW_YORK}),
        ({"time": "2025-03-14 10:30:00", "log": T + SSHD}, {}),
        ({"@timestamp": T, "message": "Mar  1 00:00:00" + SSHD}, {"timezone": NEW_YORK}),
        # However, it overrides neither a written date nor the sender's explicit choice.
        ("2025-03-14 09:30:00 user=x time=2020-01-01T00:00:00Z", {}),
        ("2025-03-14T08:00:00Z" + SSHD, {"time": "2025-03-14 10:30:00", "timezone": "+01"}),
        ({"observed_time": "2026-01-01T00:00:00Z", "body": "Mar 14 09:30:00" + SSHD}, {"year": "2025"}),
    ],
)
def test_event_time(payload: object, stated: dict[str, str]) -> None:
    event = event_of(payload, **stated)
    assert event.time_ms(EVENT_TIME) == event_time_ms(T)
    assert not event.values(ASSUMED_YEAR)


@pytest.mark.parametrize(
    ("written", "zone", "arrival", "expected", "year"),
    [
        ("Mar 14 04:30:00", "-05:00", T, T, "2025"),
        ("Dec 31 23:00:00", NEW_YORK, "2027-01-01T04:00:01", "2027-01-01T04:00", "2026"),
        ("Jan  1 01:00:00", "Pacific/Auckland", "2026-12-31T12:00:01", "2026-12-31T12:00", "2027"),
        ("Mar  9 02:30:00", NEW_YORK, "2025-03-09T06:30:00", "2025-03-09T07:30", "2025"),  # skipped
        ("Nov  2 01:30:00", NEW_YORK, "2025-11-02T05:30:01", "2025-11-02T05:30", "2025"),  # repeated
        ("Nov  2 01:30:00", NEW_YORK, "2025-11-02T06:30:01", "2025-11-02T06:30", "2025"),
        ("Nov  2 01:30:00", NEW_YORK, "2025-12-01", "2025-11-02T05:30", "2025"),
    ],
)
def test_stated_zone_with_assumed_year(written: str, zone: str, arrival: str, expected: str, year: str) -> None:
    event = event_of(written + SSHD, arrival, timezone=zone)
    assert event.time_ms(EVENT_TIME) == event_time_ms(expected)
    assert event.values(ASSUMED_YEAR) == (year,)


def events_with_timestamp(written: str) -> list[Event]:
    lines = [
        f"{written} user=mira action=login",
        f"[{written}] started",
        f"{written}, started",
        written + SSHD,
        written,
    ]
    return [event_of(payload, arrival="2025-04-01") for payload in (*lines, {"time": written})]


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("Mar 14 2025 09:30:00 PM", "2025-03-14T21:30"),
        ("Mar 14 2025 09:30:00pm", "2025-03-14T21:30"),
        ("Mar 14 09:30:00 PM 2023", "2023-03-14T21:30"),
        ("Mar 14, 2025 9:30:00 PM", "2025-03-14T21:30"),
        ("Mar 14, 2025 9:30:00\N{NARROW NO-BREAK SPACE}PM", "2025-03-14T21:30"),
        ("2025-03-14 09:30:00 PM", "2025-03-14T21:30"),
        ("2025-03-14 09:30:00 pm", "2025-03-14T21:30"),
        ("2025-03-14 21:30:00 PM", "2025-03-14T21:30"),
        ("2025-03-14 09:30:00 p. m.", "2025-03-14T21:30"),
        ("2025-03-14 09:30:00 下午", "2025-03-14T21:30"),
        ("2025-03-14T04:30:00\N{MINUS SIGN}05:00", T),
        ("2025-03-14 12:30:00 AM", "2025-03-14T00:30"),
        ("2025-03-14 12:30:00 PM", "2025-03-14T12:30"),
        ("14-Mar-2025 04:30:00 p.m. -05:00", "2025-03-14T21:30"),
        ("Mar 14 2025 10:30:00 +0100", T),
        ("Mar 14 2025 10:30:00 GMT+0100", T),
        ("Mar 14 2025 10:30:00 UTC+01:00", T),
        ("Mar 14 2025 04:30:00 GMT-5", T),
        ("Mar 14 10:30:00 2025 +0100", T),
        ("2025-03-14T04:30:00 -0500", T),
        ("2025-03-14 15:00:00 +5:30", T),
        ("2025-03-14 10:30:00 UTC +01:00", T),
        ("2025-03-14 10:30:00:000 +0100", T),
        ("2025-03-14 10:30:00 Europe/Berlin", T),
        ("2025-03-14 10:30:00 (Europe/Berlin)", T),
        ("Mar 14 2025 05:30:00 AM America/New_York", T),
        ("Tue Mar 14 09:30:00 UTC 2023", "2023-03-14T09:30"),
        ("Tue Mar 14 09:30:00 PM UTC 2023", "2023-03-14T21:30"),
        ("Tue Mar 14 12:30:00 +03 2023", "2023-03-14T09:30"),
        ("Mar 14 10:30:00 Europe/Berlin 2023", "2023-03-14T09:30"),
        ("Mar 14 09:30:00 2023", "2023-03-14T09:30"),
    ],
)
def test_timestamp_is_read_whole(written: str, expected: str) -> None:
    for event in events_with_timestamp(written):
        assert event.time_ms(EVENT_TIME) == event_time_ms(expected), event.record.payload
        assert not event.values(ASSUMED_YEAR)


@pytest.mark.parametrize(
    "written",
    [
        "Tue Mar 14 09:30:00 CET 2023",
        "Mar 14 09:30:00 CST 2023",
        "Mar 14 09:30:00 2023 CST",
        "Mar 14 09:30:00 CET",
        "Mar 14 2025 09:30:00 PM EST",
        "2025-03-14 10:30:00 CET",
        "2025-03-14T10:30:00 ICT",
        "2025-03-14 10:30:00 (CET)",
        "2025-03-14 10:30:00 Pacific Standard Time",
        "2025-03-14 10:30:00 Europe/Atlantis",
        "2025-03-14 10:30:00 GMT+99",
        "2025-03-14 13:30:00 AM",
        "2025-03-14 00:30:00 PM",
        "2025-03-14 09:30:00 PM-INFO-main:",
        "03/04/2025 09:30:00 PM",
    ],
)
def test_timestamp_with_an_unreadable_part_is_undated(written: str) -> None:
    for event in events_with_timestamp(written):
        assert event.values(UNDATED) == ("true",), event.record.payload


@pytest.mark.parametrize(
    ("start", "host"),
    [
        *(("Mar 14 09:30:00", host) for host in ("pm", "PM", "CET", "pm-01", "pm.example.org", "2023-db")),
        ("Mar 14 2025 09:30:00", "pm"),
        ("2025-03-14 09:30:00", "pm"),
        (T, "PM"),
        ("Mar 14 10:30:00 +0100", "pm"),
        ("Mar 14 10:30:00 Europe/Berlin", "web-1"),
    ],
)
def test_host_is_not_part_of_the_timestamp(start: str, host: str) -> None:
    event = event_of(f"{start} {host} sshd[7]: Invalid user mira from 192.0.2.7 port 4022", arrival="2025-04-01")
    assert event.time_ms(EVENT_TIME) == event_time_ms(T)
    assert event.values("host.hostname") == (host,)
    assert event.values("user.name") == ("mira",)


@pytest.mark.parametrize("rest", ["pm=4 a=b", "DST=192.0.2.7 a=b", "POST /a", "src/main.py started", "amber light"])
@pytest.mark.parametrize("start", ["Mar 14 09:30:00", "2025-03-14 09:30:00"])
def test_message_is_not_part_of_the_timestamp(start: str, rest: str) -> None:
    assert event_of(f"{start} {rest}", arrival="2025-04-01").time_ms(EVENT_TIME) == event_time_ms(T)


def test_stated_zone_resolves_only_its_own_abbreviations() -> None:
    for abbreviation, expected in (("EDT", "2025-11-02T05:30"), ("EST", "2025-11-02T06:30"), ("CST", "2026-12-01")):
        event = event_of(f"2025-11-02 01:30:00 {abbreviation} started", arrival="2026-12-01", timezone=NEW_YORK)
        assert event.time_ms(EVENT_TIME) == event_time_ms(expected)


@pytest.mark.parametrize("name", ["timezone", "year"])
@pytest.mark.parametrize("value", ["", "EST", "America", "../../etc/passwd", "localtime", "+25:00", "25", "\0"])
def test_invalid_setting_is_rejected_or_leaves_the_record_undated(name: str, value: str) -> None:
    with pytest.raises(ValueError, match=f"^{name}"):
        LineDefaults(**{name: value})
    event = event_of("Mar 14 09:30:00" + SSHD, **{name: value})
    assert event.values(UNDATED) == ("true",)
    assert event.values("source.ip") == ("192.0.2.7",)


@pytest.mark.parametrize("written", ["Feb 29 09:30:00", "0001-01-01T00:00:00", "9999-12-31T23:59:60"])
def test_impossible_time_is_undated(written: str) -> None:
    assert event_of(written + SSHD, year="2025", timezone=NEW_YORK).values(UNDATED) == ("true",)


@pytest.mark.parametrize("layout", ["%s", "<38>%s", "\ufeff%s", json.dumps({"host": "a", "message": "%s"})])
@pytest.mark.parametrize(
    ("months", "years"),
    [
        ("Nov Dec Jan Dec Jan - Feb Dec Jan", [0, 0, 1, 0, 1, 1, 1, 1, 2]),
        ("Aug Jan Aug Jan Aug Sep", [0, 1, 0, 1, 0, 0]),  # boots with an unset clock
        ("Jan Dec Jan Sep Aug", [0, 0, 0, 0, 0]),
    ],
)
def test_year_advances_at_new_year(layout: str, months: str, years: list[int]) -> None:
    defaults = LineDefaults(year="2020")
    lines = [layout % f"{month}  1 00:00:00 h app: due Dec 31 00:00:00" for month in months.split()]
    assert [int(defaults.next_headers(line.encode())["event_year"]) - 2020 for line in lines] == years


@pytest.mark.parametrize(
    ("written", "is_reported"),
    [
        ("2025-03-14T09:29:30Z", False),
        ("2025-03-14T08:30:00Z", True),
        ("Mar 14 15:14:58", False),  # Nepal
        ("Mar 14 09:23:00", True),
        ("Mar 11 09:30:00", True),
    ],
)
def test_line_time_is_reported_unless_a_delay_or_zone_explains_it(written: str, is_reported: bool) -> None:
    for event in (event_of(written + SSHD, time=T), event_of({"time": T, "log": written + SSHD})):
        assert event.time_ms(EVENT_TIME) == event_time_ms(T)
        assert bool(event.values(LINE_TIME)) == is_reported
    assert not event_of({"__REALTIME_TIMESTAMP": "1741944600000000", "MESSAGE": written + SSHD}).values(LINE_TIME)
