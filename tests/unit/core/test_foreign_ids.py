"""Test that posting under another author's ID reveals nothing about a record that the poster may not read."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import pytest

from replicad.errors import ErrorVariant
from replicad.log.record import RESUBMITTED_HEADER
from replicad.log.results import FrameResult
from tests.support.post_stage import PostStage

RIGHT = b"4711"
WRONG = b"0000"
HEADERS = {"kind": "pin"}


def response(
    payload: bytes,
    *,
    author: str,
    headers: Mapping[str, str] = HEADERS,
    stored_headers: Mapping[str, str] = HEADERS,
    former_names: Sequence[str] = (),
    may_read: bool = False,
) -> FrameResult:
    """Return the result of reposting the ID of a record in which bank has stored RIGHT."""
    stage = PostStage()
    stage.post("code", payloads=[RIGHT], headers=[stored_headers], author="bank")
    stage.seal()
    stage.sync()
    stage.post(
        "code", payloads=[payload], headers=[headers], author=author, former_names=former_names, may_read=may_read
    )
    while stage.lookups:
        stage.disk()
    stage.sync()
    return stage.responses[stage.tickets]


@pytest.mark.parametrize("stored_headers", [HEADERS, HEADERS | {RESUBMITTED_HEADER: "till"}])
def test_right_and_wrong_guesses_get_the_same_response(stored_headers: dict[str, str]) -> None:
    errors = set()
    for payload in (RIGHT, WRONG, b"longer"):
        for headers in (HEADERS, stored_headers, {}):
            result = response(payload, author="shop", headers=headers, stored_headers=stored_headers)
            [(_, error)] = result.errors
            errors.add((error.name, error.message, error.variant, error.applied, *result.comparisons))
    [(name, message, *_)] = errors
    assert name == "ID_CONFLICT"
    assert "former_names" in message


def test_a_reader_can_compare() -> None:
    assert response(RIGHT, author="shop", may_read=True).runs[0].duplicate
    assert response(WRONG, author="shop", may_read=True).errors


def test_records_of_a_former_name_are_the_authors_own() -> None:
    assert response(RIGHT, author="shop", former_names=["bank"]).runs[0].duplicate
    [(_, error)] = response(RIGHT, author="shop", former_names=["bank"], headers={}).errors
    assert error.variant == ErrorVariant.OTHER_HEADERS


@pytest.mark.parametrize(("author", "former_names"), [("till", []), ("shop", ["till"])])
def test_a_resubmitted_record_matches_its_original_authors_retry(author: str, former_names: list[str]) -> None:
    labeled = HEADERS | {RESUBMITTED_HEADER: "till"}
    assert response(RIGHT, author=author, former_names=former_names, stored_headers=labeled).runs[0].duplicate
    assert response(WRONG, author=author, former_names=former_names, stored_headers=labeled).errors
