"""Print a month of audit events of a made-up company as JSON lines. Among them is one break-in.

The staff log in on working days, at the office or at home, and do the work of their teams. Two programs work day and
night. Some events only look suspicious: mistyped passwords, a program with an outdated password, scanners that try
common names, and the changes that administrators make. The break-in has no action or field that these lack, so only
the sequence of its events reveals it. :func:`_break_in` tells that story.

All times are in UTC. The addresses and domains are those for documentation (RFC 5737, RFC 2606).
"""

from __future__ import annotations

import argparse
import json
import random
import signal
import sys
from collections.abc import Iterator
from datetime import UTC, date, datetime, time, timedelta
from typing import NamedTuple

EVENTS = 20_000
DAYS = 30

# The break-in.
BREAK_IN_DAYS_AGO = 6
GUESSES = 412
VICTIM = "mara"
FIRST_IP = "203.0.113.66"
SECOND_ACCOUNT = "svc-sync"
SECOND_IP = "198.51.100.143"

Event = dict[str, str]

_TEAMS = {
    "sales": ("anna", "bo", "chen", "dara", "emil", "farah", "goran"),
    "support": ("hana", "ivo", "jonas", "keiko", "luis", "nadia"),
    "finance": ("omar", "priya", "rosa"),
    "it": (VICTIM, "tomas"),
}
#: The everyday actions of each team, with their relative frequency.
_WORK = {
    "sales": {"customer.view": 80, "customer.update": 12, "order.view": 60, "order.create": 40, "invoice.view": 8},
    "support": {"ticket.view": 80, "ticket.reply": 50, "customer.view": 30, "order.view": 35, "order.refund": 5},
    "finance": {"invoice.view": 100, "invoice.approve": 40, "order.view": 30, "supplier.view": 30},
    "it": {"ticket.view": 120, "ticket.reply": 80},
}
_NUMBERS = {
    "customer": range(1000, 1900),
    "order": range(40_000, 43_000),
    "ticket": range(7000, 8200),
    "invoice": range(2200, 2900),
    "supplier": range(10, 60),
}
_BROWSERS = ("Chrome on Windows", "Firefox on Linux", "Safari on macOS", "Edge on Windows")
#: Legitimate changes, in their order: user, action, target and detail.
_CHANGES = (
    ("tomas", "user.create", "user/vera", "vera@example.com"),
    ("tomas", "role.grant", "user/vera", "sales"),
    ("priya", "supplier.update", "supplier/23", "bank account ending in 5520"),
    ("anna", "report.export", "report/customers", "64 rows"),
    (VICTIM, "user.create", "user/svc-reports", "it@example.com"),
    (VICTIM, "role.grant", "user/svc-reports", "finance"),
    ("tomas", "setting.update", "setting/session-timeout", "12 hours"),
    ("omar", "report.export", "report/invoices", "655 rows"),
    (VICTIM, "role.grant", "user/priya", "admin"),
    (VICTIM, "role.revoke", "user/priya", "admin"),
    ("rosa", "supplier.update", "supplier/48", "billing@supplier.example"),
    ("tomas", "user.disable", "user/walter", "left the company"),
    (VICTIM, "setting.update", "setting/weekly-digest", "off"),
    ("chen", "report.export", "report/orders", "1207 rows"),
)


class _Actor(NamedTuple):
    """An account, and from where it is used."""

    user: str
    ip: str
    client: str

    def event(self, at: datetime, action: str, target: str, detail: str = "", *, outcome: str = "success") -> Event:
        event = {
            "time": at.strftime("%Y-%m-%dT%H:%M:%SZ"),
            "user": self.user,
            "action": action,
            "outcome": outcome,
            "target": target,
            "ip": self.ip,
            "client": self.client,
        }
        if detail:
            event["detail"] = detail
        return event

    def login(self, at: datetime) -> Event:
        return self.event(at, "login", "erp.example.com")

    def failed_login(self, at: datetime, reason: str = "wrong password") -> Event:
        return self.event(at, "login", "erp.example.com", reason, outcome="failure")


class _Shift(NamedTuple):
    """One person's working day, from the login to the logout."""

    actor: _Actor
    team: str
    start: datetime
    length: timedelta


def sample_events(today: date) -> list[Event]:
    """Return the events of the 30 days before `today`, oldest first. The same day gives the same events."""
    chance = random.Random(0)  # noqa: S311 - sample data
    midnight = datetime.combine(today, time(), UTC)
    days = [midnight - timedelta(days=ago) for ago in range(DAYS, 0, -1)]
    shifts = [shift for day in days for shift in _shifts(day, chance)]
    events = [
        *_logins(shifts, chance),
        *_changes(shifts, chance),
        *_programs(days, chance),
        *_scanners(days, chance),
        *_break_in(days[-BREAK_IN_DAYS_AGO]),
    ]
    events += _everyday_work(shifts, EVENTS - len(events), chance)
    events.sort(key=lambda event: event["time"])
    return [event | {"id": f"evt-{number:05}"} for number, event in enumerate(events, start=1)]


def sample_lines(today: date) -> str:
    """Return the events of :func:`sample_events` as JSON lines."""
    return "".join(json.dumps(event) + "\n" for event in sample_events(today))


def _break_in(day: datetime) -> Iterator[Event]:
    """Yield the events of an intruder who guesses an administrator's password at night, and creates an account.

    That account returns in the afternoon, from another address. It copies the list of customers, and diverts the
    payments for a supplier.
    """
    guesser = _Actor(VICTIM, FIRST_IP, "Chrome on Windows")
    at = day + timedelta(hours=1, minutes=52)
    for guess in range(GUESSES):
        yield guesser.failed_login(at)
        at += timedelta(seconds=5 + guess % 7)
    yield guesser.login(at)
    yield guesser.event(at + timedelta(seconds=204), "user.create", f"user/{SECOND_ACCOUNT}", "it@example.net")
    yield guesser.event(at + timedelta(seconds=251), "role.grant", f"user/{SECOND_ACCOUNT}", "admin")

    account = _Actor(SECOND_ACCOUNT, SECOND_IP, "Chrome on Windows")
    at = day + timedelta(hours=14, minutes=8, seconds=31)
    yield account.login(at)
    yield account.event(at + timedelta(seconds=97), "setting.update", "setting/payment-alerts", "off")
    yield account.event(at + timedelta(seconds=342), "report.export", "report/customers", "900 rows")
    yield account.event(at + timedelta(seconds=779), "supplier.update", "supplier/31", "bank account ending in 9047")


def _shifts(day: datetime, chance: random.Random) -> Iterator[_Shift]:
    """Yield the shifts of a day. On a weekend, one person of the support works for a few hours at home."""
    is_weekend = day.isoweekday() in (6, 7)
    on_call = chance.choice(_TEAMS["support"])
    staff = [(user, team) for team, users in _TEAMS.items() for user in users]
    for number, (user, team) in enumerate(staff):
        is_absent = user != on_call if is_weekend else chance.random() < 0.1
        if is_absent:
            continue
        is_at_home = is_weekend or chance.random() < 0.3
        ip = f"198.51.100.{12 + 13 * number}" if is_at_home else f"192.0.2.{101 + number}"
        actor = _Actor(user, ip, _BROWSERS[number % len(_BROWSERS)])
        start = day + timedelta(hours=chance.triangular(7, 10))
        hours = chance.uniform(3, 6) if is_weekend else chance.uniform(7, 9.5)
        yield _Shift(actor, team, start, timedelta(hours=hours))


def _logins(shifts: list[_Shift], chance: random.Random) -> Iterator[Event]:
    """Yield the login and the logout of each shift. Some people mistype their password first."""
    for shift in shifts:
        at = shift.start
        while chance.random() < 0.2:
            at -= timedelta(seconds=chance.uniform(6, 25))
            yield shift.actor.failed_login(at)
        yield shift.actor.login(shift.start)
        yield shift.actor.event(shift.start + shift.length, "logout", "erp.example.com")


def _everyday_work(shifts: list[_Shift], count: int, chance: random.Random) -> Iterator[Event]:
    """Yield `count` events within the shifts. A few actions are denied."""
    lengths_s = [shift.length.total_seconds() for shift in shifts]
    for shift in chance.choices(shifts, weights=lengths_s, k=count):
        work = _WORK[shift.team]
        [action] = chance.choices(list(work), weights=list(work.values()))
        kind, _ = action.split(".")
        target = f"{kind}/{chance.choice(_NUMBERS[kind])}"
        at = _moment_in(shift, chance)
        if chance.random() < 0.005:
            yield shift.actor.event(at, action, target, "no permission", outcome="denied")
        else:
            yield shift.actor.event(at, action, target)


def _changes(shifts: list[_Shift], chance: random.Random) -> Iterator[Event]:
    """Yield the legitimate changes, spread over the month."""
    for number, (user, action, target, detail) in enumerate(_CHANGES):
        shifts_of_user = [shift for shift in shifts if shift.actor.user == user]
        shift = shifts_of_user[len(shifts_of_user) * number // len(_CHANGES)]
        yield shift.actor.event(_moment_in(shift, chance), action, target, detail)


def _moment_in(shift: _Shift, chance: random.Random) -> datetime:
    """Return a time before or after the break in the middle of a shift."""
    begin, end = chance.choice(((0.01, 0.46), (0.54, 0.99)))
    return shift.start + shift.length * chance.uniform(begin, end)


def _programs(days: list[datetime], chance: random.Random) -> Iterator[Event]:
    """Yield the orders of the web shop, and the nightly backup. One night, the backup has an outdated password."""
    shop = _Actor("svc-shop", "192.0.2.10", "shop/4.2")
    backup = _Actor("svc-backup", "192.0.2.11", "backup/1.9")
    for day in days:
        for _ in range(chance.randrange(50, 90)):
            at = day + timedelta(hours=chance.triangular(0, 24, 19))
            yield shop.event(at, "order.create", f"order/{chance.choice(_NUMBERS['order'])}")
        at = day + timedelta(hours=3)
        if day == days[11]:
            for _ in range(75):
                yield backup.failed_login(at)
                at += timedelta(minutes=5)
        yield backup.login(at)
        yield backup.event(at + timedelta(seconds=chance.uniform(200, 300)), "backup.create", f"backup/{day.date()}")


def _scanners(days: list[datetime], chance: random.Random) -> Iterator[Event]:
    """Yield the logins of strangers who try common names. None succeeds."""
    for day in chance.sample(days, 12):
        ip = f"203.0.113.{chance.randrange(100, 250)}"
        client = chance.choice(_BROWSERS)
        at = day + timedelta(hours=chance.uniform(0, 23))
        for _ in range(chance.randrange(4, 30)):
            at += timedelta(seconds=chance.uniform(1, 20))
            user = chance.choice(("admin", "root", "test", "guest", "info"))
            yield _Actor(user, ip, client).failed_login(at, "unknown user")


def main() -> None:
    parser = argparse.ArgumentParser(description="Print a month of made-up audit events as JSON lines.")
    parser.add_argument(
        "day",
        nargs="?",
        type=date.fromisoformat,
        default=datetime.now(UTC).date(),
        help="the events end before this day, such as 2025-03-31 (default: today, in UTC)",
    )
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # no traceback in a pipe to `head`
    sys.stdout.write(sample_lines(parser.parse_args().day))


if __name__ == "__main__":
    main()
