"""Tests for voter lists: their encoding in an epoch's first record, which lists are in force, and status messages."""

from __future__ import annotations

import json
from itertools import combinations

import pytest

from replicad.core.settings import CoreSettings
from replicad.core.voters_text import Need, shortfall, too_many
from replicad.log.voters import (
    MAX_LISTS_BYTES,
    MAX_PRIOR,
    MAX_VOTERS,
    EpochLists,
    VoterList,
    commit_quorum,
    lists_in_force,
    parse_lists,
)

OLD, NEW, OLDER = ("n1", "n2", "n3"), ("n1", "n4", "n5"), ("n6",)


@pytest.mark.parametrize("voters", range(1, MAX_VOTERS + 1))
def test_any_two_quorums_share_a_voter(voters: int) -> None:
    assert 2 * commit_quorum(voters) > voters


# --- the payload ------------------------------------------------------------------------------------------------


def test_the_payload_is_compact_json_and_omits_an_empty_prior() -> None:
    assert EpochLists(OLD).encode() == b'{"voters":["n1","n2","n3"]}'
    assert EpochLists(NEW, (), (OLD,)).encode() == b'{"voters":["n1","n4","n5"],"waived":[["n1","n2","n3"]]}'
    assert EpochLists(NEW, (OLD, OLDER)).encode() == (b'{"voters":["n1","n4","n5"],"prior":[["n1","n2","n3"],["n6"]]}')


def test_an_empty_payload_names_no_voters() -> None:
    assert parse_lists(b"") is None


@pytest.mark.parametrize(
    "payload",
    [
        b"x",
        b"\xff",
        b"[]",
        b"null",
        b"{}",
        b'{"voters":[]}',
        b'{"voters":"n1"}',
        b'{"voters":[1]}',
        b'{"voters":[["n1"]]}',
        b'{"voters":["n2","n1"]}',
        b'{"voters":["n1","n1"]}',
        b'{"voters":["N1"]}',
        b'{"voters":["n1\\n"]}',
        b'{"voters":["' + b"n" * 65 + b'"]}',
        b'{"voters": ["n1"]}',
        b'{"voters":["n1"],"voters":["n1"]}',
        b'{"voters":["n1"],"prior":[]}',
        b'{"voters":["n1"],"prior":null}',
        b'{"voters":["n1"],"prior":[["n1"]]}',
        b'{"voters":["n1"],"prior":[["n3"],["n2"]]}',
        b'{"voters":["n1"],"waived":[]}',
        b'{"voters":["n1"],"waived":[["n1"]]}',
        b'{"voters":["n1"],"waived":[["n3"],["n2"]]}',
        b'{"voters":["n1"],"prior":[["n2"]],"waived":[["n2"]]}',
        b'{"voters":["n1"],"waived":[["n2"]],"prior":[["n3"]]}',
        b'{"voters":["n1"],"waived":{"n2":1}}',
        b'{"voters":["n1"],"prior":[["n2"],["n2"]]}',
        b'{"prior":[["n2"]],"voters":["n1"]}',
        b'{"voters":["n1"],"more":1}',
        b'{"voters":["n1"]}\n',
        b'{"voters":' + b"[" * 20_000,
        b'{"voters":["n1"],"prior":' + b"9" * 5_000 + b"}",
    ],
)
def test_invalid_payload_is_rejected(payload: bytes) -> None:
    with pytest.raises(ValueError, match=r"."):
        parse_lists(payload)


def test_longest_lists_fit_and_longer_ones_are_rejected() -> None:
    longest = [tuple(sorted(f"{of:02}{n:02}".ljust(64, "x") for n in range(MAX_VOTERS))) for of in range(MAX_PRIOR + 2)]
    lists = EpochLists(longest[0], tuple(longest[1 : MAX_PRIOR + 1]))
    assert len(lists.encode()) < MAX_LISTS_BYTES
    assert parse_lists(lists.encode()) == lists
    with pytest.raises(ValueError, match=f"at most {MAX_PRIOR} voter lists"):
        parse_lists(EpochLists(longest[0], tuple(longest[1:])).encode())
    with pytest.raises(ValueError, match=rf"lists in `prior` and `waived` \({MAX_PRIOR + 1}\): at most {MAX_PRIOR}"):
        parse_lists(EpochLists(longest[0], tuple(longest[1:MAX_PRIOR]), tuple(longest[MAX_PRIOR:])).encode())
    with pytest.raises(ValueError, match=f"1 to {MAX_VOTERS} names"):
        parse_lists(EpochLists((*longest[0], "y")).encode())
    with pytest.raises(ValueError, match="bytes"):
        parse_lists(json.dumps({"voters": ["n1"], "more": "x" * MAX_LISTS_BYTES}).encode())


# --- which lists are in force -----------------------------------------------------------------------------------


def test_only_the_configured_list_applies_if_the_log_names_no_voters() -> None:
    assert lists_in_force(None, committed=False, configured=OLD) == (OLD,)


def test_the_list_in_the_log_applies_too_whether_committed_or_not() -> None:
    for committed in (False, True):
        assert lists_in_force(EpochLists(OLD), committed=committed, configured=NEW) == (OLD, NEW)
        assert lists_in_force(EpochLists(OLD), committed=committed, configured=OLD) == (OLD,)


def test_prior_lists_apply_until_their_replacement_is_committed() -> None:
    logged = EpochLists(OLD, (OLDER,))
    assert lists_in_force(logged, committed=False, configured=NEW) == (OLD, NEW, OLDER)
    assert lists_in_force(logged, committed=True, configured=NEW) == (OLD, NEW)


def test_waived_lists_no_longer_apply() -> None:
    assert lists_in_force(EpochLists(NEW, (), (OLD,)), committed=False, configured=NEW) == (NEW,)


# --- status texts -----------------------------------------------------------------------------------------------


def status_text(
    lists: list[VoterList], need: Need = "promise", *, partial: VoterList = (), others: VoterList = ()
) -> str:
    """Return the text of n1, whose config has the voters NEW, and ``others`` without a vote."""
    settings = CoreSettings(cluster="c", node="n1", workers=(*NEW[1:], *others), non_voters=frozenset(others))
    return shortfall(settings, lists, need, have=["n1"], partial=partial)


def test_waiting_for_the_configured_list_has_a_short_status_text() -> None:
    assert status_text([NEW]) == "2 of 3 voters must promise the new epoch; waiting for n4, n5"
    assert status_text([NEW], "store") == "2 of 3 voters must store the epoch's first record; waiting for n4, n5"
    assert status_text([("n1",)]) == ""


def test_the_text_for_a_prior_list_names_the_missing_nodes_and_the_remedy() -> None:
    assert status_text([OLD]) == (
        "the voter list n1, n2, n3 may still be in force, so 2 of them must promise the new epoch;"
        " missing from `nodes` in this config:"
        " n2, n3; add 1 of them back to `nodes` with `voter: false` and restart; remove them once a master is active"
    )
    assert status_text([NEW, OLD]) == status_text([NEW]), "a longer log may show that the old list was replaced"
    assert status_text([NEW, OLD], partial=("n4", "n5")) == status_text([OLD])
    assert "add n6 back to `nodes`" in status_text([OLDER])


def test_no_config_change_is_suggested_if_prior_voters_only_need_to_respond() -> None:
    assert status_text([OLD], others=("n2",)).endswith("waiting for n2; missing from `nodes` in this config: n3")


def test_data_loss_is_suggested_only_if_most_voters_are_recovering() -> None:
    assert status_text([NEW], partial=("n4",)).endswith(
        "waiting for n5; unable to vote because of a new or restored disk: n4"
    )
    assert "--accept-data-loss" in status_text([NEW], partial=("n4", "n5"))


def test_message_requests_only_nodes_missing_from_quorum() -> None:
    voters = ("m1", "m2", "m3", "m4", "m5")
    for present in range(1, 6):
        for nodes in combinations(voters, present):
            assert (present < 3) == ("back to `nodes`" in status_text([voters], others=nodes))


def test_too_many_lists_are_reported_with_a_remedy() -> None:
    assert too_many([OLD] * 18).startswith("18 voter lists may still be in force, but at most 16 are allowed")
