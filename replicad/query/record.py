"""The part of a record that a query can see."""

from __future__ import annotations

import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

from replicad.log.record import ERASED_HEADER, PART_HEADER, RESERVED_ID_PREFIX
from replicad.log.streams import stream_of

EMPTY: Mapping[str, str] = MappingProxyType({})

_PART_ID = re.compile(r"(?P<event>.+)\.(?P<number>[0-9]{1,9})(?:~[0-9])?")


class RecordData(NamedTuple):
    """The fields of :class:`replicad.client.Record`, which documents them and adds methods that use this package."""

    offset: int
    epoch: int
    time_ms: int
    id: str
    author: str
    headers: Mapping[str, str]
    payload: bytes
    committed: bool
    encrypted: bool = False
    decrypted: bool = False
    extracted: Mapping[str, str] = EMPTY
    undecided: bool = False

    @property
    def stream(self) -> str:
        """The record's stream name, taken from the ID's ``NAME:`` prefix, or "" if the ID has no valid prefix."""
        return stream_of(self.id)

    @property
    def erased(self) -> bool:
        """Whether the record's payload and headers have been erased."""
        return ERASED_HEADER in self.headers

    @property
    def is_system(self) -> bool:
        """Whether replicad itself wrote the record. Examples are audit records and the first record of each epoch."""
        return self.id.startswith(RESERVED_ID_PREFIX)


def split_event_id(record: RecordData) -> str:
    """Return the ID of the event that the gateway split into this record and others, or "" if it is not such a part."""
    number, _, count = record.headers.get(PART_HEADER, "").partition("/")
    part_id = _PART_ID.fullmatch(record.id) if count else None
    return part_id["event"] if part_id and part_id["number"] == number else ""
