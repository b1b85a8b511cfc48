"""The results of ``post_many`` for tests in which every message must be posted."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable

from replicad.client import Posted, PostResult, ServiceError, Status
from replicad.wire.v1.log_pb2 import StatusResponse


def all_posted(lists: Iterable[list[PostResult]]) -> list[Posted]:
    """Return the results in one list. Raises the first error among them."""
    posted = []
    for results in lists:
        for result in results:
            if isinstance(result, ServiceError):
                raise result
            posted.append(result)
    return posted


async def all_posted_async(lists: AsyncIterable[list[PostResult]]) -> list[Posted]:
    """As :func:`all_posted`, for the asynchronous client."""
    return all_posted([results async for results in lists])


def problem_text(status: Status | StatusResponse, reason: str) -> str:
    """Return the text of the node's problem with this reason, or "" if it reports none."""
    texts = [problem.text for problem in status.problems if problem.reason == reason]
    return "; ".join(texts)
