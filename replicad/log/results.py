"""The outcome of posted messages, as the master decides it and as clients receive it.

A *frame* is a group of messages that a client sends together.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.errors import ServiceError


@dataclass(frozen=True, slots=True)
class Run:
    """Consecutive messages of a frame that have consecutive offsets in the log."""

    first_index: int  # of the first message in the frame
    count: int
    first_offset: int
    duplicate: bool  # the messages were in the log before


class Comparison(NamedTuple):
    """A message that conflicts with a record, or duplicates another author's. Either result can confirm a guess."""

    id: str
    offset: int
    is_conflict: bool


@dataclass(frozen=True, slots=True)
class FrameResult:
    """The outcome of a frame. Each message is in exactly one run or error, unless ``error`` applies to all of them."""

    sequence: int = 0  # the client's number for the frame; the transport sets it
    runs: Sequence[Run] = ()
    errors: Sequence[tuple[int, ServiceError]] = ()  # with the index of the message
    error: ServiceError | None = None
    nodes: int = 0  # nodes that had the records on disk when the result was sent
    comparisons: Sequence[Comparison] = field(default=(), compare=False, repr=False)  # not sent to the client
