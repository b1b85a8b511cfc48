"""Consumers as clients get them, and the requests that change them."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Any, NamedTuple

from replicad.config.units import parse_filter_time
from replicad.errors import BadRequest
from replicad.log.limits import MAX_INT64
from replicad.log.position import NAME
from replicad.v1 import log_pb2 as pb
from replicad.wire.filters import Filter

Change = pb.AddConsumerRequest | pb.ResetConsumerRequest | pb.RemoveConsumerRequest | pb.CommitConsumerRequest
Request = pb.ListConsumersRequest | Change
Place = str | int | datetime


class Consumer(NamedTuple):
    """A name with a position in the log."""

    name: str
    position: int  # the offset of the next record to process
    lag: int  # committed records from the first one that waits; position records do not wait
    lag_ms: int  # the age of that record; 0 without one
    warn_after_ms: int
    owner: str  # the principal that may commit; "" if only admins may
    note: str  # from the last commit
    version: str  # for the next commit
    action: str  # the last change: add | commit | reset | change | remove
    origin: str  # of the log when the position was set
    commit_size: int  # of the log
    released: int | None = None  # the archiver has found the kept records below it intact; None without an archiver
    release_age_ms: int = 0
    fault: str = ""  # a break in the archive that the archiver cannot mend
    plain: bool = False  # it is no archive: retention follows its position
    given_up: int = 0  # an admin lets retention drop the records below it without this consumer
    begin: int = 0  # the oldest offset that all nodes keep
    expired: int = 0  # the records below it have expired, and wait for no other consumer's position

    @property
    def is_late(self) -> bool:
        return self.lag_ms > self.warn_after_ms


def consumer_of(message: pb.Consumer) -> Consumer:
    """Return the consumer of a response."""
    fields: dict[str, Any] = {name: getattr(message, name) for name in Consumer._fields}
    if not message.HasField("released"):
        fields["released"] = None
    return Consumer(**fields)


def method_of(kind: type[Request]) -> str:
    """Return the path of the method that takes such requests."""
    return f"/replicad.v1.Log/{kind.__name__.removesuffix('Request')}"


def checked_name(name: str) -> str:
    """Return the name of a consumer if it is valid. Raises BadRequest."""
    if not (isinstance(name, str) and NAME.fullmatch(name)):
        raise BadRequest(
            f"{str(name)[:70]!r} is not the name of a consumer; use 1 to 64 of a-z 0-9 . _ -, a letter or digit first"
        )
    return name


def place_of(place: Place) -> pb.Place:
    """Return "start", "end", an offset or a time for a request. Digits alone are an offset. Raises BadRequest."""
    if place in ("start", "end"):
        return pb.Place(start=True) if place == "start" else pb.Place(end=True)
    if isinstance(place, str):
        try:
            place = (
                int(place) if re.fullmatch("[0-9]{1,19}", place) else parse_filter_time(place, now=datetime.now(UTC))
            )
        except ValueError as exc:
            remedy = "write start, end, an offset, or a time such as 2027-01-31 or 7d"
            raise BadRequest(f"{str(place)[:32]!r} is not a position; {remedy}") from exc
    if isinstance(place, datetime):
        return pb.Place(time=Filter.of(since=place).encode().since)
    if type(place) is not int or not 0 <= place <= MAX_INT64:
        raise BadRequest(f"{place!r} is not a position; give start, end, an offset or a datetime")
    return pb.Place(offset=place)
