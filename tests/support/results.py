"""Helpers for inspecting ``post_many`` results and node status."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable

from replicad.client import Posted, PostResult, ServiceError, Status
from replicad.wire.v1.log_pb2 import StatusResponse


def all_posted(batches: Iterable[list[PostResult]]) -> list[Posted]:
    """Flatten the results of ``post_many`` into one list, raising the first error encountered."""
    posted = []
    for results in batches:
        for result in results:
            if isinstance(result, ServiceError):
                raise result
            posted.append(result)
    return posted


async def all_posted_async(batches: AsyncIterable[list[PostResult]]) -> list[Posted]:
    """Like :func:`all_posted`, for the asynchronous client."""
    return all_posted([results async for results in batches])


def problem_text(status: Status | StatusResponse, reason: str) -> str:
    """Return the messages of the node's problems with this reason, or "" if there are none."""
    messages = [problem.text for problem in status.problems if problem.reason == reason]
    return "; ".join(messages)
