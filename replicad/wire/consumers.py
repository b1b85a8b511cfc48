"""The client-side consumer type, and helpers for building consumer requests.

A ``Place`` is a position as specified by the user: "start", "end", an offset or a time.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Any, NamedTuple

from replicad.errors import BadRequest
from replicad.log.limits import MAX_INT64
from replicad.log.position import NAME
from replicad.query.filters import Filter
from replicad.text.units import parse_filter_time
from replicad.v1 import log_pb2 as pb

Change = pb.AddConsumerRequest | pb.ResetConsumerRequest | pb.RemoveConsumerRequest | pb.CommitConsumerRequest
Request = pb.ListConsumersRequest | Change
Place = str | int | datetime


class Consumer(NamedTuple):
    """A named reader and its position in the log.

    Attributes:
        name: The consumer's unique name.
        position: The offset of the next record to process.
        lag: The number of committed records from the first pending record onward. A record is pending if the
            consumer has not processed it and it is not a position record.
        lag_ms: The age of the first pending record, or 0 if there is none.
        warn_after_ms: The cluster status reports a warning if ``lag_ms`` exceeds this threshold.
        owner: The principal allowed to commit, or "" if only admins may.
        note: The note attached to the last commit.
        version: The value to pass to the next commit.
        action: The last change: "add", "commit", "reset", "change" or "remove".
        origin: The log's origin at the time the position was set.
        commit_size: The number of committed records in the log.
        released: The offset below which the archiver has approved deletion, having found the records intact in the
            archive. None if no archiver has used this consumer.
        release_age_ms: The age of the deletion approval.
        fault: A description of an archive fault that the archiver cannot repair.
        plain: Whether the consumer is declared not to be an archiver. If so, it allows retention to delete the
            records below its position without a deletion approval.
        given_up: The offset below which an admin has allowed deletion without waiting for this consumer.
        begin: The oldest offset that all nodes retain.
        expired: The offset below which records have expired and are not held back by another consumer's position.
        limited: Whether a position was committed with a stream-limited token. If so, the position does not allow
            retention to delete records until an admin resets the consumer.
        erasures_finished: The number of erasure orders that the archiver has applied to all current archive files.
        archiver: Whether an archiver has used this consumer, or an admin has added it for one. By default, retention
            waits for these consumers.
    """

    name: str
    position: int
    lag: int
    lag_ms: int
    warn_after_ms: int
    owner: str
    note: str
    version: str
    action: str
    origin: str
    commit_size: int
    released: int | None = None
    release_age_ms: int = 0
    fault: str = ""
    plain: bool = False
    given_up: int = 0
    begin: int = 0
    expired: int = 0
    limited: bool = False
    erasures_finished: int = 0
    archiver: bool = False

    @property
    def is_late(self) -> bool:
        """Whether a record has been pending for longer than ``warn_after_ms``."""
        return self.lag_ms > self.warn_after_ms


def consumer_of(message: pb.Consumer) -> Consumer:
    """Convert a protobuf message to a Consumer."""
    fields: dict[str, Any] = {name: getattr(message, name) for name in Consumer._fields}
    if not message.HasField("released"):
        fields["released"] = None
    return Consumer(**fields)


def check_declared(request: Request, consumer: Consumer) -> None:
    """Raise BadRequest if the master has ignored the request's ``archiver`` field, as release 0.9 does."""
    is_declared = isinstance(request, pb.AddConsumerRequest | pb.ResetConsumerRequest) and request.archiver
    if is_declared and not consumer.archiver and consumer.released is None:
        raise BadRequest(
            f"consumer {consumer.name} exists, but the master's release cannot mark it as an archiver; after the "
            f"upgrade, run: replicad-cli consumers reset {consumer.name} --archiver"
        )


def checked_name(name: str) -> str:
    """Validate and return a consumer name. Raises BadRequest."""
    if not (isinstance(name, str) and NAME.fullmatch(name)):
        raise BadRequest(
            f"invalid consumer name {str(name)[:70]!r}; use 1 to 64 characters from a-z 0-9 . _ -, starting with a"
            " letter or digit"
        )
    return name


def place_of(place: Place) -> pb.Place:
    """Encode "start", "end", an offset or a time. A string of digits is an offset. Raises BadRequest."""
    if place == "start":
        return pb.Place(start=True)
    if place == "end":
        return pb.Place(end=True)
    if isinstance(place, str):
        place = _offset_or_time(place)
    if isinstance(place, datetime):
        return pb.Place(time=Filter.of(since=place).encode().since)
    if type(place) is not int or not 0 <= place <= MAX_INT64:
        raise BadRequest(f"{place!r} is not a position; specify start, end, an offset or a datetime")
    return pb.Place(offset=place)


def _offset_or_time(text: str) -> int | datetime:
    """Parse a position from a command-line argument or URL. Raises BadRequest."""
    if re.fullmatch("[0-9]{1,19}", text):  # the largest offset has 19 digits
        return int(text)
    try:
        return parse_filter_time(text, now=datetime.now(UTC))
    except ValueError as exc:
        remedy = "specify start, end, an offset, or a time such as 2027-01-31 or 7d"
        raise BadRequest(f"{text[:32]!r} is not a position; {remedy}") from exc
