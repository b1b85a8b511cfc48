"""Voter lists and their quorums.

An operator may change the configured voters at any time, one node at a time. To avoid losing committed records during
the change, each epoch's first record stores the master's voter list along with all earlier lists that may still be in
force. A new master must win a majority in each of these lists. See docs/internals/adr/0023 for the rule and its proof,
and docs/internals/formats.md for the payload format.
"""

from __future__ import annotations

import json
import re
from collections.abc import Container
from dataclasses import dataclass

VoterList = tuple[str, ...]  # node names: sorted, no duplicates

MAX_VOTERS = 31  # same as the node limit in the config
MAX_PRIOR = 16  # each list requires a separate quorum; in practice, a voter change leaves one or two
MAX_IN_FORCE = MAX_PRIOR + 1  # including the epoch's own list
HISTORY_BYTES = 8  # random bytes in EpochLists.history
MAX_LISTS_BYTES = 65_536  # the largest valid payload is 36 KB

_NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,63}")  # same rule as for node names in the config


def commit_quorum(voters: int) -> int:
    """Return W = floor(V/2) + 1, the number of voters that must have a record on disk before it is committed."""
    return voters // 2 + 1


def has_majority(voters: VoterList, nodes: Container[str]) -> bool:
    """Return whether ``nodes`` include a majority of ``voters``."""
    return sum(name in nodes for name in voters) >= commit_quorum(len(voters))


@dataclass(frozen=True, slots=True)
class EpochLists:
    """The voter lists and history stored in an epoch's first record.

    ``prior`` and ``waived`` are sorted, and no list appears more than once across ``voters``, ``prior`` and ``waived``.
    """

    voters: VoterList  # the list used by the epoch's master
    prior: tuple[VoterList, ...] = ()  # earlier lists that may still have been in force when the epoch started
    waived: tuple[VoterList, ...] = ()  # earlier lists whose quorum an operator waived by accepting data loss
    history: str = ""  # 16 hex digits; changes whenever committed records may be lost; "" only before 0.5

    def encode(self) -> bytes:
        """Encode the payload as compact ASCII JSON with a fixed key order, omitting empty fields."""
        fields: dict[str, object] = {"voters": self.voters}
        if self.prior:
            fields["prior"] = self.prior
        if self.waived:
            fields["waived"] = self.waived
        if self.history:
            fields["history"] = self.history
        return json.dumps(fields, separators=(",", ":")).encode("ascii")


def parse_lists(payload: bytes) -> EpochLists | None:
    """Decode the output of :meth:`EpochLists.encode`, or return None for the empty payload written by release 0.1.

    Raises ValueError for any other input.
    """
    if not payload:
        return None
    if len(payload) > MAX_LISTS_BYTES:
        raise ValueError(f"payload is too large ({len(payload)} bytes): at most {MAX_LISTS_BYTES} bytes are allowed")
    try:
        fields = json.loads(payload)
    except (ValueError, RecursionError) as exc:
        raise ValueError("not valid JSON") from exc
    if not isinstance(fields, dict) or not {"voters"} <= fields.keys() <= {"voters", "prior", "waived", "history"}:
        raise ValueError("expected an object with `voters` and optionally `prior`, `waived` and `history`")
    voters = _voter_list(fields["voters"])
    prior = _voter_lists(fields.get("prior", []), "prior")
    waived = _voter_lists(fields.get("waived", []), "waived")
    history = fields.get("history", "")
    if not isinstance(history, str) or not re.fullmatch("([0-9a-f]{16})?", history):
        raise ValueError("`history` must consist of 16 hex digits")
    lists = EpochLists(voters, prior, waived, history)
    others = [*lists.prior, *lists.waived]
    if len(others) > MAX_PRIOR:
        raise ValueError(
            f"too many voter lists in `prior` and `waived` ({len(others)}): at most {MAX_PRIOR} are allowed"
        )
    are_distinct = len({voters, *others}) == 1 + len(others)
    in_order = list(prior) == sorted(prior) and list(waived) == sorted(waived)
    if not are_distinct or not in_order or lists.encode() != payload:
        raise ValueError("payload is not in canonical form: expected compact JSON with sorted, unique lists")
    return lists


def _voter_lists(lists: object, key: str) -> tuple[VoterList, ...]:
    """Validate the ``prior`` or ``waived`` JSON field. Raises ValueError."""
    if not isinstance(lists, list) or len(lists) > MAX_PRIOR:
        raise ValueError(f"`{key}` must be an array of at most {MAX_PRIOR} voter lists")
    return tuple(_voter_list(names) for names in lists)


def _voter_list(names: object) -> VoterList:
    """Validate one voter list decoded from JSON. Raises ValueError."""
    if not isinstance(names, list) or not 1 <= len(names) <= MAX_VOTERS:
        raise ValueError(f"a voter list must contain 1 to {MAX_VOTERS} names")
    if not all(isinstance(name, str) and _NAME.fullmatch(name) for name in names) or names != sorted(set(names)):
        raise ValueError("a voter list must contain valid, unique names in sorted order")
    return tuple(names)


def lists_in_force(logged: EpochLists | None, *, committed: bool, configured: VoterList) -> tuple[VoterList, ...]:
    """Return the sorted voter lists in which a new master must win a majority.

    Args:
        logged: The lists in the latest epoch record, or None if it contains no lists (release 0.1).
        committed: Whether that record is known to be committed. If so, its ``prior`` lists no longer apply.
        configured: The voter list from the configuration, which is always included in the result.
    """
    lists = {configured}
    if logged is not None:
        lists.add(logged.voters)
        if not committed:
            lists.update(logged.prior)
    return tuple(sorted(lists))
