"""Property tests that voter lists round-trip and have exactly one valid encoding."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from replicad.log.voters import MAX_PRIOR, EpochLists, VoterList, lists_in_force, parse_lists

names = st.from_regex(r"[a-z0-9][a-z0-9._-]{0,63}", fullmatch=True)
voter_lists = st.lists(names, min_size=1, max_size=5, unique=True).map(lambda each: tuple(sorted(each)))


@given(voter_lists, st.lists(voter_lists, max_size=MAX_PRIOR), st.integers(0, MAX_PRIOR))
def test_voter_lists_round_trip(voters: VoterList, others: list[VoterList], waived: int) -> None:
    named = sorted({*others} - {voters})
    lists = EpochLists(voters, tuple(named[waived:]), tuple(named[:waived]))
    assert parse_lists(lists.encode()) == lists


@given(voter_lists, st.lists(voter_lists, max_size=MAX_PRIOR), voter_lists)
def test_the_lists_of_an_epoch_record_stay_in_force_until_it_is_committed(
    voters: VoterList, prior: list[VoterList], configured: VoterList
) -> None:
    """An epoch record names the lists that its opening needed. The next one needs them, too, until it is committed."""
    before = lists_in_force(
        EpochLists(voters, tuple(sorted({*prior} - {voters}))), committed=False, configured=configured
    )
    record = EpochLists(configured, tuple(each for each in before if each != configured))
    assert lists_in_force(record, committed=False, configured=configured) == before
    assert lists_in_force(record, committed=True, configured=configured) == (configured,)
