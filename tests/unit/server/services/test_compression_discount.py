"""Test that a writer is charged at least the disk space that its payloads take."""

from __future__ import annotations

from random import Random

import pytest

from replicad.server.services.restraint import compression_discount

NOISE = Random(1).randbytes(100_000)
REPETITIVE = b"connection closed " * 10_000


def test_repetitive_payloads_are_nearly_free() -> None:
    assert compression_discount([REPETITIVE] * 3) > 0.98 * 3 * len(REPETITIVE)


@pytest.mark.parametrize("payloads", [[], [b""], [NOISE] * 50, [NOISE.hex().encode()]], ids=len)
def test_other_payloads_are_charged_in_full(payloads: list[bytes]) -> None:
    assert compression_discount(payloads) == 0


def test_a_repetitive_start_does_not_disguise_the_rest() -> None:
    assert compression_discount([REPETITIVE, *[NOISE] * 50]) <= len(REPETITIVE)
