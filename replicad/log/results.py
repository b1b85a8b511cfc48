"""Post results, as determined by the master and returned to clients."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.errors import ServiceError


@dataclass(frozen=True, slots=True)
class Run:
    """Consecutive messages in a frame that are stored at consecutive offsets."""

    first_index: int  # index of the run's first message within the frame
    count: int
    first_offset: int
    duplicate: bool  # the messages were already in the log


class Comparison(NamedTuple):
    """The result of comparing a posted message with an existing record that has the same ID.

    Conflicts and duplicates of another author's record are audited, because they tell the sender that the record
    exists and, if the sender is a reader, whether its message matches.
    """

    id: str
    offset: int
    is_conflict: bool


@dataclass(frozen=True, slots=True)
class FrameResult:
    """The result of posting a frame of messages.

    If ``error`` is set, it applies to all messages. Otherwise, each message appears exactly once in either ``runs`` or
    ``errors``.
    """

    sequence: int = 0  # the client's frame number, set by the transport
    runs: Sequence[Run] = ()
    errors: Sequence[tuple[int, ServiceError]] = ()  # (message index, error) pairs
    error: ServiceError | None = None
    nodes: int = 0  # nodes that had the records on disk when the result was sent
    comparisons: Sequence[Comparison] = field(default=(), compare=False, repr=False)  # not sent to the client
