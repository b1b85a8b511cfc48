"""Lists of voters: the payload of an epoch's first record, which lists are in force, and the status texts."""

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


def test_the_payload_is_compact_json_and_has_no_prior_where_there_is_none() -> None:
    assert EpochLists(OLD).encode() == b'{"voters":["n1","n2","n3"]}'
    assert EpochLists(NEW, (), (OLD,)).encode() == b'{"voters":["n1","n4","n5"],"waived":[["n1","n2","n3"]]}'
    assert EpochLists(NEW, (OLD, OLDER)).encode() == (b'{"voters":["n1","n4","n5"],"prior":[["n1","n2","n3"],["n6"]]}')


def test_no_payload_says_nothing() -> None:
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
def test_whatever_else_is_refused(payload: bytes) -> None:
    with pytest.raises(ValueError, match=r"."):
        parse_lists(payload)


def test_the_longest_lists_fit_and_longer_ones_are_refused() -> None:
    longest = [tuple(sorted(f"{of:02}{n:02}".ljust(64, "x") for n in range(MAX_VOTERS))) for of in range(MAX_PRIOR + 2)]
    lists = EpochLists(longest[0], tuple(longest[1 : MAX_PRIOR + 1]))
    assert len(lists.encode()) < MAX_LISTS_BYTES
    assert parse_lists(lists.encode()) == lists
    with pytest.raises(ValueError, match=f"at most {MAX_PRIOR} lists"):
        parse_lists(EpochLists(longest[0], tuple(longest[1:])).encode())
    with pytest.raises(ValueError, match=f"{MAX_PRIOR + 1} lists in prior and waived, at most {MAX_PRIOR}"):
        parse_lists(EpochLists(longest[0], tuple(longest[1:MAX_PRIOR]), tuple(longest[MAX_PRIOR:])).encode())
    with pytest.raises(ValueError, match=f"1 to {MAX_VOTERS} names"):
        parse_lists(EpochLists((*longest[0], "y")).encode())
    with pytest.raises(ValueError, match="bytes"):
        parse_lists(json.dumps({"voters": ["n1"], "more": "x" * MAX_LISTS_BYTES}).encode())


# --- which lists are in force -----------------------------------------------------------------------------------


def test_the_configured_list_stands_alone_on_a_log_that_says_nothing() -> None:
    assert lists_in_force(None, committed=False, configured=OLD) == (OLD,)


def test_the_logs_list_stands_beside_the_configured_one_whether_it_is_committed_or_not() -> None:
    for committed in (False, True):
        assert lists_in_force(EpochLists(OLD), committed=committed, configured=NEW) == (OLD, NEW)
        assert lists_in_force(EpochLists(OLD), committed=committed, configured=OLD) == (OLD,)


def test_the_lists_before_stand_until_the_record_that_replaced_them_is_committed() -> None:
    logged = EpochLists(OLD, (OLDER,))
    assert lists_in_force(logged, committed=False, configured=NEW) == (OLD, NEW, OLDER)
    assert lists_in_force(logged, committed=True, configured=NEW) == (OLD, NEW)


def test_what_was_waived_does_not_stand_any_more() -> None:
    assert lists_in_force(EpochLists(NEW, (), (OLD,)), committed=False, configured=NEW) == (NEW,)


# --- status texts -----------------------------------------------------------------------------------------------


def told(lists: list[VoterList], need: Need = "promise", *, partial: VoterList = (), others: VoterList = ()) -> str:
    """Return the text of n1, whose config has the voters NEW, and ``others`` without a vote."""
    settings = CoreSettings(cluster="c", node="n1", workers=(*NEW[1:], *others), non_voters=frozenset(others))
    return shortfall(settings, lists, need, have=["n1"], partial=partial)


def test_the_configured_list_is_waited_for_in_few_words() -> None:
    assert told([NEW]) == "2 of 3 voters must promise the new epoch; waiting for n4, n5"
    assert told([NEW], "store") == "2 of 3 voters must store the epoch's first record; waiting for n4, n5"
    assert told([("n1",)]) == ""


def test_of_a_list_from_before_it_is_told_who_is_missing_and_what_to_do() -> None:
    assert told([OLD]) == (
        "the voters n1, n2, n3 may still be in force, and 2 must promise the new epoch; not under nodes in this config:"
        " n2, n3; add 1 of them to nodes again, with voter: false, and restart; remove them when a master is open"
    )
    assert told([NEW, OLD]) == told([NEW]), "a longer log may show that the old list was replaced"
    assert told([NEW, OLD], partial=("n4", "n5")) == told([OLD])
    assert "add n6 to nodes again" in told([OLDER])


def test_a_list_from_before_whose_nodes_only_have_to_answer_asks_for_no_change_of_the_config() -> None:
    assert told([OLD], others=("n2",)).endswith("waiting for n2; not under nodes in this config: n3")


def test_data_loss_is_suggested_only_if_most_voters_are_partial() -> None:
    assert told([NEW], partial=("n4",)).endswith("waiting for n5; without a vote because of a new data directory: n4")
    assert "--accept-data-loss" in told([NEW], partial=("n4", "n5"))


def test_the_words_ask_for_no_more_nodes_than_a_quorum_lacks() -> None:
    voters = ("m1", "m2", "m3", "m4", "m5")
    for present in range(1, 6):
        for nodes in combinations(voters, present):
            assert (present < 3) == ("to nodes again" in told([voters], others=nodes))


def test_too_many_lists_are_told_with_the_way_back() -> None:
    assert too_many([OLD] * 18).startswith("18 lists of voters may still be in force, and at most 16 are allowed")
