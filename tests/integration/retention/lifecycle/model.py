"""The expected state of a log. The rules are listed in rules.py."""

from __future__ import annotations

from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from replicad.client import Checkpoint


class Violation(Exception):
    """A rule was violated. The message starts with the rule's letter."""


def require(condition: object, rule: str, text: object) -> None:
    if not condition:
        raise Violation(f"{rule}: {text}")


def canary(record_id: str) -> str:
    """Return a record's payload, a word that occurs nowhere else."""
    return sha256(record_id.encode()).hexdigest()[:24]


class Erasure(NamedTuple):
    """An erasure record. Each order lists one record, and is named after that record's ID."""

    offset: int
    record_id: str


@dataclass
class History:
    """The expected state of one history of the log."""

    directory: str
    records: list[tuple[int, str]]  # offset and ID of each acknowledged record
    erasures: list[Erasure]
    policies: list[Path] = field(default_factory=list)
    checkpoints: list[Checkpoint] = field(default_factory=list)
    archived_size: int = 0  # log size and timestamp as of the last record archived to this history's directory
    archived_us: int = 0
    holders: dict[str, set[str]] = field(default_factory=dict)  # for each order, the nodes that certainly store it

    def erased_by(self, count: int) -> list[str]:
        """Return the IDs of the records that the first ``count`` orders cover."""
        return [erasure.record_id for erasure in self.erasures[:count]]
