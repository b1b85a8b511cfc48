"""Expand the master's response to a frame into per-message results."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import repeat
from typing import cast

from replicad.client.types import Posted, PostResult
from replicad.errors import PeerError
from replicad.log.results import FrameResult, Run

#: A faster equivalent of Posted(*values), since this runs once per message.
_make_posted = cast("partial[Posted]", partial(tuple.__new__, Posted))


def outcomes_of(ids: Sequence[str], result: FrameResult) -> list[PostResult]:
    """Return the outcome of each message. Raises PeerError if the outcomes do not match the messages one-to-one."""
    outcomes: list[PostResult | None] = [None] * len(ids)
    for run in result.runs:
        start = run.first_index
        stop = run.first_index + run.count
        if stop > len(ids) or outcomes[start:stop].count(None) != run.count:  # out of bounds or overlapping
            raise _mismatch(result)
        outcomes[start:stop] = _posted(ids[start:stop], run, result.nodes)
    for index, error in result.errors:
        if index >= len(ids) or outcomes[index] is not None:
            raise _mismatch(result)
        outcomes[index] = error
    if outcomes.count(None):
        raise _mismatch(result)
    return cast(list[PostResult], outcomes)


def _posted(ids: Sequence[str], run: Run, nodes: int) -> list[Posted]:
    """Return one :class:`Posted` per message for adjacent messages that were stored at consecutive offsets."""
    offsets = range(run.first_offset, run.first_offset + run.count)
    return list(map(_make_posted, zip(ids, offsets, repeat(run.duplicate), repeat(nodes), strict=False)))


def _mismatch(result: FrameResult) -> PeerError:
    return PeerError("malformed", f"the result of frame {result.sequence} does not match its messages")
