"""Test that errors survive pickling, and that shared remedies are used."""

from __future__ import annotations

import copy
import pickle

import pytest

from replicad.errors import (
    HOW_TO_RENEW,
    SERVICE_ERRORS,
    Applied,
    ConfigError,
    CorruptionError,
    KeyFileError,
    PeerError,
    PromiseLostError,
    ReplicadError,
)
from tests.support.programs import ROOT

ERRORS = [
    *(kind("why", offset=7, nodes=2, master="b", retry_after_s=1.5, id="x") for kind in SERVICE_ERRORS.values()),
    PeerError("gap", "the next record is 5"),
    ConfigError(["ca: no such file", "key: no such file"]),
    KeyFileError("no key"),
    CorruptionError("torn", offset=3),
    PromiseLostError("no promise"),
]


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)
def test_an_error_survives_pickling(error: ReplicadError) -> None:
    """An error that cannot be unpickled breaks a process pool or makes it hang."""
    for there in (pickle.loads(pickle.dumps(error)), copy.copy(error)):  # noqa: S301 - our own
        assert (type(there), str(there), there.__dict__) == (type(error), str(error), error.__dict__)


def test_pickling_keeps_the_post_details_of_an_error() -> None:
    error = SERVICE_ERRORS["UNAVAILABLE"]("closed")
    error.applied = Applied.UNKNOWN
    assert pickle.loads(pickle.dumps(error)).applied is Applied.UNKNOWN  # noqa: S301 - our own


def test_only_the_pki_commands_recommend_pki_renew_without_the_playbook() -> None:
    assert "playbook" in HOW_TO_RENEW
    sources = [path for path in ROOT.glob("replicad/**/*.py") if "pki renew" in path.read_text()]
    assert {path.name for path in sources} == {"errors.py", "pki.py"}
