"""Conditions that block retention from deleting records."""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple


class WaitKind(Enum):
    """The reason that retention is blocked. The first three values apply to the consumers that it waits for."""

    MISSING_CONSUMER = auto()  # the consumer does not exist
    NO_ARCHIVER = auto()  # the consumer is not plain, and no archiver has ever approved a deletion for it
    CONSUMER = auto()  # the consumer has not yet read the records or approved their deletion
    CLOCK = auto()  # this node does not trust its clock yet
    VOTERS = auto()  # on the master: some voters disagree or are not responding
    MASTER = auto()  # on a worker: the master has not appended a retention record


class Wait(NamedTuple):
    """A retention blocker. Code should inspect ``kind`` and ``consumer``; ``text`` is for display only."""

    kind: WaitKind
    text: str  # a noun phrase that follows "waiting for"
    consumer: str = ""  # the name of the blocking consumer, if any
