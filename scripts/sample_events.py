"""Print a month of audit events from a fictional company as JSON lines, including one break-in.

Employees log in on workdays, from the office or from home, and perform actions typical of their team. Two services run
around the clock. Some events are red herrings: mistyped passwords, a service with an outdated password, scanners that
try common user names, and legitimate administrative changes. The break-in uses the same actions and fields as these, so
only the sequence of events reveals it; see :func:`_break_in`.

All times are in UTC. IP addresses and domains come from the ranges reserved for documentation (RFC 5737, RFC 2606).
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
#: Legitimate changes in chronological order, as (user, action, target, detail).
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
    """An account, and the IP address and client that it connects from."""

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
    """One employee's workday, from login to logout."""

    actor: _Actor
    team: str
    start: datetime
    length: timedelta


def sample_events(today: date) -> list[Event]:
    """Return events for the 30 days before `today`, oldest first. The result is deterministic for a given date."""
    rng = random.Random(0)  # noqa: S311 - sample data
    midnight = datetime.combine(today, time(), UTC)
    days = [midnight - timedelta(days=ago) for ago in range(DAYS, 0, -1)]
    shifts = [shift for day in days for shift in _shifts(day, rng)]
    events = [
        *_logins(shifts, rng),
        *_changes(shifts, rng),
        *_programs(days, rng),
        *_scanners(days, rng),
        *_break_in(days[-BREAK_IN_DAYS_AGO]),
    ]
    events += _everyday_work(shifts, EVENTS - len(events), rng)
    events.sort(key=lambda event: event["time"])
    return [event | {"id": f"evt-{number:05}"} for number, event in enumerate(events, start=1)]


def sample_lines(today: date) -> str:
    """Return the events of :func:`sample_events` as JSON lines."""
    return "".join(json.dumps(event) + "\n" for event in sample_events(today))


def _break_in(day: datetime) -> Iterator[Event]:
    """Yield the break-in, in which an intruder guesses an administrator's password at night and creates an account.

    That afternoon, the new account logs in from another address, exports the customer list and redirects a supplier's
    payments.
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


def _shifts(day: datetime, rng: random.Random) -> Iterator[_Shift]:
    """Yield one day's shifts. On weekends, a single support agent works from home for a few hours."""
    is_weekend = day.isoweekday() in (6, 7)
    on_call = rng.choice(_TEAMS["support"])
    staff = [(user, team) for team, users in _TEAMS.items() for user in users]
    for number, (user, team) in enumerate(staff):
        is_absent = user != on_call if is_weekend else rng.random() < 0.1
        if is_absent:
            continue
        is_at_home = is_weekend or rng.random() < 0.3
        ip = f"198.51.100.{12 + 13 * number}" if is_at_home else f"192.0.2.{101 + number}"
        actor = _Actor(user, ip, _BROWSERS[number % len(_BROWSERS)])
        start = day + timedelta(hours=rng.triangular(7, 10))
        hours = rng.uniform(3, 6) if is_weekend else rng.uniform(7, 9.5)
        yield _Shift(actor, team, start, timedelta(hours=hours))


def _logins(shifts: list[_Shift], rng: random.Random) -> Iterator[Event]:
    """Yield a login and logout for each shift, sometimes preceded by mistyped passwords."""
    for shift in shifts:
        at = shift.start
        while rng.random() < 0.2:
            at -= timedelta(seconds=rng.uniform(6, 25))
            yield shift.actor.failed_login(at)
        yield shift.actor.login(shift.start)
        yield shift.actor.event(shift.start + shift.length, "logout", "erp.example.com")


def _everyday_work(shifts: list[_Shift], count: int, rng: random.Random) -> Iterator[Event]:
    """Yield `count` events within the shifts. A few actions are denied."""
    lengths_s = [shift.length.total_seconds() for shift in shifts]
    for shift in rng.choices(shifts, weights=lengths_s, k=count):
        work = _WORK[shift.team]
        [action] = rng.choices(list(work), weights=list(work.values()))
        kind, _ = action.split(".")
        target = f"{kind}/{rng.choice(_NUMBERS[kind])}"
        at = _moment_in(shift, rng)
        if rng.random() < 0.005:
            yield shift.actor.event(at, action, target, "no permission", outcome="denied")
        else:
            yield shift.actor.event(at, action, target)


def _changes(shifts: list[_Shift], rng: random.Random) -> Iterator[Event]:
    """Yield the legitimate changes, spread over the month."""
    for number, (user, action, target, detail) in enumerate(_CHANGES):
        shifts_of_user = [shift for shift in shifts if shift.actor.user == user]
        shift = shifts_of_user[len(shifts_of_user) * number // len(_CHANGES)]
        yield shift.actor.event(_moment_in(shift, rng), action, target, detail)


def _moment_in(shift: _Shift, rng: random.Random) -> datetime:
    """Return a random time during a shift, avoiding the break in the middle."""
    begin, end = rng.choice(((0.01, 0.46), (0.54, 0.99)))
    return shift.start + shift.length * rng.uniform(begin, end)


def _programs(days: list[datetime], rng: random.Random) -> Iterator[Event]:
    """Yield web shop orders and nightly backups. On one night, the backup job uses an outdated password."""
    shop = _Actor("svc-shop", "192.0.2.10", "shop/4.2")
    backup = _Actor("svc-backup", "192.0.2.11", "backup/1.9")
    for day in days:
        for _ in range(rng.randrange(50, 90)):
            at = day + timedelta(hours=rng.triangular(0, 24, 19))
            yield shop.event(at, "order.create", f"order/{rng.choice(_NUMBERS['order'])}")
        at = day + timedelta(hours=3)
        if day == days[11]:
            for _ in range(75):
                yield backup.failed_login(at)
                at += timedelta(minutes=5)
        yield backup.login(at)
        yield backup.event(at + timedelta(seconds=rng.uniform(200, 300)), "backup.create", f"backup/{day.date()}")


def _scanners(days: list[datetime], rng: random.Random) -> Iterator[Event]:
    """Yield failed logins from scanners that try common user names."""
    for day in rng.sample(days, 12):
        ip = f"203.0.113.{rng.randrange(100, 250)}"
        client = rng.choice(_BROWSERS)
        at = day + timedelta(hours=rng.uniform(0, 23))
        for _ in range(rng.randrange(4, 30)):
            at += timedelta(seconds=rng.uniform(1, 20))
            user = rng.choice(("admin", "root", "test", "guest", "info"))
            yield _Actor(user, ip, client).failed_login(at, "unknown user")


def main() -> None:
    parser = argparse.ArgumentParser(description="Print a month of fictional audit events as JSON lines.")
    parser.add_argument(
        "day",
        nargs="?",
        type=date.fromisoformat,
        default=datetime.now(UTC).date(),
        help="generate events for the 30 days before this date, such as 2025-03-31 (default: today, in UTC)",
    )
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # avoid a traceback when piped to `head`
    sys.stdout.write(sample_lines(parser.parse_args().day))


if __name__ == "__main__":
    main()
