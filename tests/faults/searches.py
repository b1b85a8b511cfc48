"""Searchable events, and queries whose correct results follow from the record IDs in the log."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass

EVENT_PREFIX = "event-"  # followed by the event's number, which determines its content
USERS = ("anna", "li", "omar")
MESSAGES = ("password accepted", "password rejected", "rejected password", "session opened", "session closed")

#: Each query, and whether it matches an event with the given user and message. No query matches any other record.
QUERIES: dict[str, Callable[[str, str], bool]] = {
    "user:anna": lambda user, _: user == "anna",
    "rejected": lambda _, message: "rejected" in message,
    '"password rejected"': lambda _, message: message == "password rejected",
    "password NOT user:li": lambda user, message: "password" in message and user != "li",
    "user:omar OR message:*ssion*": lambda user, message: user == "omar" or "ssion" in message,
}


def _user_and_message(event_id: str) -> tuple[str, str]:
    number = int(event_id.removeprefix(EVENT_PREFIX))
    return USERS[number % len(USERS)], MESSAGES[number % len(MESSAGES)]


def event_payload(event_id: str) -> bytes:
    user, message = _user_and_message(event_id)
    return json.dumps({"user": user, "message": message}).encode()


@dataclass(frozen=True, slots=True)
class Search:
    """A completed search of committed records."""

    node: str
    query: str
    offsets: range
    result: int | list[int]  # a count, or the listed offsets

    def expected(self, ids: Sequence[str]) -> int | list[int]:
        """Return the correct result for a log with these record IDs."""
        events = (offset for offset in self.offsets if ids[offset].startswith(EVENT_PREFIX))
        matches = [offset for offset in events if QUERIES[self.query](*_user_and_message(ids[offset]))]
        return len(matches) if isinstance(self.result, int) else matches
