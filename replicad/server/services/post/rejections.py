"""Reject any messages in a frame that are addressed to a stream the caller cannot access.

The rest of the frame is still submitted, because clients combine unrelated posts into one frame and one forbidden ID
must not cause the other posts to fail.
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
from replicad.security.roles import forbidden_id_error


@dataclass(frozen=True, slots=True)
class PartialRejection:
    """A frame in which only some of the messages are allowed.

    ``allowed`` contains the indexes of the messages to submit. ``rejected`` contains the indexes of the messages that
    fail with ``error``. Both lists are non-empty.
    """

    allowed: Sequence[int]
    rejected: Sequence[int]
    error: Forbidden

    def allowed_of(self, messages: Messages) -> Messages:
        """Return the messages to submit to the master."""
        ids = [messages.ids[index] for index in self.allowed]
        payloads = [messages.payloads[index] for index in self.allowed]
        headers = []
        if messages.headers and any(messages.headers[index] for index in self.allowed):
            headers = [messages.headers[index] for index in self.allowed]
        return Messages(ids, payloads, headers, size_bytes=sum(map(len, payloads + headers)))

    def complete(self, result: FrameResult) -> FrameResult:
        """Expand the master's result for the allowed messages into a result for the original frame."""
        if result.error is not None:  # a frame error never reports a message as stored, so it applies to all
            return result
        errors = [(self.allowed[index], error) for index, error in result.errors]
        errors += [(index, self.error) for index in self.rejected]
        runs = [piece for run in result.runs for piece in self._pieces_of(run)]
        return replace(result, runs=runs, errors=errors)

    def _pieces_of(self, run: Run) -> Iterator[Run]:
        """Convert the message indexes in ``run`` back to indexes in the original frame.

        A ``Run`` describes consecutive messages, so it is split wherever the original frame contained a rejected
        message.
        """
        indexes = range(run.first_index, run.first_index + run.count)
        for rejected_before, group in groupby(indexes, key=lambda index: self.allowed[index] - index):
            piece = list(group)
            first_offset = run.first_offset + piece[0] - run.first_index
            yield replace(run, first_index=piece[0] + rejected_before, count=len(piece), first_offset=first_offset)


def rejection_of(principal: Principal, ids: Sequence[str]) -> PartialRejection | None:
    """Determine which of the message IDs the caller may post.

    Return None if every ID is allowed. Raise Forbidden if every ID is rejected.
    """
    if not principal.streams.is_limited:
        return None
    streams = list(map(stream_of, ids))
    others = {stream for stream in set(streams) if not principal.streams.includes(stream)}
    if not others:
        return None
    allowed = [index for index, stream in enumerate(streams) if stream not in others]
    rejected = [index for index, stream in enumerate(streams) if stream in others]
    if not allowed:
        raise forbidden_id_error(principal)
    return PartialRejection(allowed, rejected, forbidden_id_error(principal))
