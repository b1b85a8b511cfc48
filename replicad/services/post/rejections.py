"""Take the messages out of a frame that its caller may not post, because it is limited to other streams.

Only these fail. Clients put the posts of unrelated callers into one frame, and one wrong id must not cost the others.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import groupby

from replicad.config.principals import Principal
from replicad.errors import Forbidden
from replicad.log.record import Messages
from replicad.log.results import FrameResult, Run
from replicad.log.streams import stream_of
from replicad.security.roles import id_refusal


@dataclass(frozen=True, slots=True)
class PartialRejection:
    """Which messages of a frame go to the master, and which get ``error``, by their indexes. Neither list is empty."""

    allowed: Sequence[int]
    refused: Sequence[int]
    error: Forbidden

    def allowed_of(self, messages: Messages) -> Messages:
        """Return the messages for the master."""
        ids = [messages.ids[index] for index in self.allowed]
        payloads = [messages.payloads[index] for index in self.allowed]
        headers = []
        if messages.headers and any(messages.headers[index] for index in self.allowed):
            headers = [messages.headers[index] for index in self.allowed]
        return Messages(ids, payloads, headers, size_bytes=sum(map(len, payloads + headers)))

    def complete(self, result: FrameResult) -> FrameResult:
        """Return the result of the whole frame for the master's result of the allowed messages."""
        if result.error is not None:  # it never says that a message is in the log, so it is true for all
            return result
        errors = [(self.allowed[index], error) for index, error in result.errors]
        errors += [(index, self.error) for index in self.refused]
        runs = [piece for run in result.runs for piece in self._pieces_of(run)]
        return replace(result, runs=runs, errors=errors)

    def _pieces_of(self, run: Run) -> Iterator[Run]:
        """Yield the run with the indexes of the whole frame, cut at each refused message."""
        indexes = range(run.first_index, run.first_index + run.count)
        for refused_before, group in groupby(indexes, key=lambda index: self.allowed[index] - index):
            piece = list(group)
            first_offset = run.first_offset + piece[0] - run.first_index
            yield replace(run, first_index=piece[0] + refused_before, count=len(piece), first_offset=first_offset)


def refusal_of(principal: Principal, ids: Sequence[str]) -> PartialRejection | None:
    """Return None if the principal may post all of these ids. Raises Forbidden if it may post none."""
    if not principal.streams.is_limited:
        return None
    streams = list(map(stream_of, ids))
    others = {stream for stream in set(streams) if not principal.streams.includes(stream)}
    if not others:
        return None
    allowed = [index for index, stream in enumerate(streams) if stream not in others]
    refused = [index for index, stream in enumerate(streams) if stream in others]
    if not allowed:
        raise id_refusal(principal)
    return PartialRejection(allowed, refused, id_refusal(principal))
