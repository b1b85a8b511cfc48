"""What keeps retention from dropping records.

A *consumer* is a named position in the log. An archiver *releases* records when it has checked them in its archive; for
a *plain* consumer, the position counts instead. A *retain record* is the master's proposal to drop records.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple


class WaitKind(Enum):
    """The causes of a wait. The first three concern a consumer in ``retention.wait_for``."""

    MISSING_CONSUMER = auto()  # it does not exist
    NO_ARCHIVER = auto()  # no archiver has ever released records for it, and it is not plain
    CONSUMER = auto()  # it has not read or released the records yet
    CLOCK = auto()  # this node does not trust its clock yet
    VOTERS = auto()  # on the master: some voters do not agree, or do not answer
    MASTER = auto()  # on a worker: the master has not appended a retain record


class Wait(NamedTuple):
    """What retention waits for. Programs decide by ``kind`` and ``consumer``; ``text`` is for people."""

    kind: WaitKind
    text: str  # completes the sentence "Retention waits for ..."
    consumer: str = ""  # its name, if the wait concerns a consumer
