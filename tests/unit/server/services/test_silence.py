"""Test how marks are recognized, and how nodes merge their sightings."""

from __future__ import annotations

import pytest

from replicad.log.record import encode_headers
from replicad.server.services.silence.marks import has_mark
from replicad.server.services.silence.sightings import Sightings
from replicad.wire.v1 import replication_pb2 as pb

MARK = {"identifier": "replicad-mark"}


@pytest.mark.parametrize(
    ("headers", "is_mark"),
    [
        ([], False),
        ([{}, {"host": "web-1", **MARK, "unit": "x"}], True),
        ([{"identifier": "replicad-marker"}], False),
        ([{"agent": encode_headers(MARK).decode()}], False),
    ],
)
def test_only_the_exact_header_is_a_mark(headers: list[dict[str, str]], is_mark: bool) -> None:
    assert has_mark(list(map(encode_headers, headers))) is is_mark


def test_outdated_node_neither_resets_silence_nor_causes_it() -> None:
    outdated = Sightings(5000, {"dead": 4000, "alive": 5000, "new": 3000}, {"archive": 5000})
    current = Sightings(900_000, {"dead": 4000, "alive": 899_000}, {"archive": 600_000})
    message = outdated.message()
    outdated.merge(current.message())
    current.merge(message)
    assert outdated == current
    assert current.silences_s(current.senders) == {"dead": 896, "alive": 1, "new": 2}
    assert current.silences_s(current.archivers) == {"archive": 300}


def test_faulty_peer_cannot_overflow_the_clock() -> None:
    sightings = Sightings()
    sightings.merge(pb.Sightings(clock_ms=2**64 - 1, senders={"web": 2**64 - 1}))
    sightings.clock_ms += 1000
    assert sightings.silences_s(sightings.message().senders) == {"web": 1}
