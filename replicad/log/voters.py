"""Lists of voters and their quorums.

An operator may change the voters in the config at any time, one node at a time. To lose no committed record meanwhile,
the first record of each epoch has the list of voters that its master uses, and all earlier lists that may still be in
force. A new master needs a quorum of each of them. docs/understand/adr/0023 has the rule and its proof, and
docs/understand/formats.md describes the record's payload.

An *epoch* is the number of a master's term. A *voter* is a node that counts in majorities, and a *quorum* of a list is
a majority of it. The *history* is the random part of the log's name in checkpoints.
"""

from __future__ import annotations

import json
import re
from collections.abc import Container
from dataclasses import dataclass

VoterList = tuple[str, ...]  # node names: sorted, no duplicates

MAX_VOTERS = 31  # the limit for nodes in a config
MAX_PRIOR = 16  # each one needs a quorum of its own; a real change of voters leaves one or two
MAX_IN_FORCE = MAX_PRIOR + 1  # with the epoch's own list
HISTORY_BYTES = 8  # the random bytes of EpochLists.history
MAX_LISTS_BYTES = 65_536  # the longest valid payload has 36 KB

_NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,63}")  # the same as in a config


def commit_quorum(voters: int) -> int:
    """Return W = floor(V/2) + 1, the number of voters that must have a record on disk before it is committed."""
    return voters // 2 + 1


def has_majority(voters: VoterList, nodes: Container[str]) -> bool:
    """Return whether ``nodes`` include a majority of ``voters``."""
    return sum(name in nodes for name in voters) >= commit_quorum(len(voters))


@dataclass(frozen=True, slots=True)
class EpochLists:
    """The lists of voters in an epoch's first record, and the history to which the epoch belongs.

    ``prior`` and ``waived`` are sorted. No list is in both or twice in one of them, and ``voters`` is in neither.
    """

    voters: VoterList  # those of the epoch's master
    prior: tuple[VoterList, ...] = ()  # earlier lists that may still have been in force when the epoch began
    waived: tuple[VoterList, ...] = ()  # the same, but without a quorum: an operator accepted data loss
    history: str = ""  # 16 hex digits, new whenever committed records may be lost; "" only in epochs from before 0.5

    def encode(self) -> bytes:
        """Return the record's payload: compact ASCII JSON with the keys in this order, without empty lists."""
        fields: dict[str, object] = {"voters": self.voters}
        if self.prior:
            fields["prior"] = self.prior
        if self.waived:
            fields["waived"] = self.waived
        if self.history:
            fields["history"] = self.history
        return json.dumps(fields, separators=(",", ":")).encode("ascii")


def parse_lists(payload: bytes) -> EpochLists | None:
    """Decode what :meth:`EpochLists.encode` returns. None for an empty payload, which release 0.1 wrote.

    Raises ValueError for any other bytes.
    """
    if not payload:
        return None
    if len(payload) > MAX_LISTS_BYTES:
        raise ValueError(f"{len(payload)} bytes, at most {MAX_LISTS_BYTES} are allowed")
    try:
        fields = json.loads(payload)
    except (ValueError, RecursionError) as exc:
        raise ValueError("not valid JSON") from exc
    if not isinstance(fields, dict) or not {"voters"} <= fields.keys() <= {"voters", "prior", "waived", "history"}:
        raise ValueError("not an object with the key voters and, optionally, prior, waived and history")
    voters = _voter_list(fields["voters"])
    prior = _voter_lists(fields.get("prior", []), "prior")
    waived = _voter_lists(fields.get("waived", []), "waived")
    history = fields.get("history", "")
    if not isinstance(history, str) or not re.fullmatch("([0-9a-f]{16})?", history):
        raise ValueError("history is not 16 hex digits")
    lists = EpochLists(voters, prior, waived, history)
    others = [*lists.prior, *lists.waived]
    if len(others) > MAX_PRIOR:
        raise ValueError(f"{len(others)} lists in prior and waived, at most {MAX_PRIOR} are allowed")
    are_distinct = len({voters, *others}) == 1 + len(others)
    in_order = list(prior) == sorted(prior) and list(waived) == sorted(waived)
    if not are_distinct or not in_order or lists.encode() != payload:
        raise ValueError("not in canonical form: sorted, without duplicates, compact")
    return lists


def _voter_lists(lists: object, key: str) -> tuple[VoterList, ...]:
    """Check the JSON value of the key prior or waived. Raises ValueError."""
    if not isinstance(lists, list) or len(lists) > MAX_PRIOR:
        raise ValueError(f"{key} is not a list of at most {MAX_PRIOR} lists")
    return tuple(_voter_list(names) for names in lists)


def _voter_list(names: object) -> VoterList:
    """Check the JSON value of one list of voters. Raises ValueError."""
    if not isinstance(names, list) or not 1 <= len(names) <= MAX_VOTERS:
        raise ValueError(f"a list of voters does not have 1 to {MAX_VOTERS} names")
    if not all(isinstance(name, str) and _NAME.fullmatch(name) for name in names) or names != sorted(set(names)):
        raise ValueError("a list of voters has an invalid name, a duplicate, or is not sorted")
    return tuple(names)


def lists_in_force(logged: EpochLists | None, *, committed: bool, configured: VoterList) -> tuple[VoterList, ...]:
    """Return the sorted lists of voters in each of which a new master needs a quorum. ``configured`` is one of them.

    ``logged`` are the lists in the log's last epoch record, or None if it has none (release 0.1). ``committed`` says
    whether that record is known to be committed: then its own list has replaced all earlier ones.
    """
    lists = {configured}
    if logged is not None:
        lists.add(logged.voters)
        if not committed:
            lists.update(logged.prior)
    return tuple(sorted(lists))
