"""Reject search responses that would give a wrong result.

A search can move between nodes, whose releases, settings or tokens files may differ for a while.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from replicad.errors import ErrorVariant, Unavailable
from replicad.query.filters import Filter
from replicad.query.formats.common import COMMON_FIELDS
from replicad.v1 import log_pb2 as pb

Response = pb.ListResponse | pb.TailResponse | pb.CountResponse | pb.FieldsResponse

_YEAR = re.compile(r"[0-9]{4}")  # a query without one has no time that could depend on the zone


def check_explained(match: pb.Filter, response: Response, count: pb.CountRequest | None = None) -> None:
    """Raise Unavailable unless the response confirms that the node applied the whole filter.

    A node that runs an older release may ignore part of the filter and return the wrong records.
    """
    # Tail reports an older version if the difference does not matter; see Explanation.query_version in log.proto.
    is_plain_tail = isinstance(response, pb.TailResponse) and not Filter.decode(match).inspects_payloads
    if response.explanation.query_version < (2 if is_plain_tail else 3):
        raise old_release_error()
    if response.explanation.query_version < 4:
        names = " ".join([match.query.replace("\\", ""), *((*count.by, count.distinct) if count else ())])
        has_local_date = match.timezone and _YEAR.search(match.query)
        if has_local_date or (count and count.seen) or any(field in names for field in COMMON_FIELDS):
            raise old_release_error()
    if match.streams and set(match.streams) != set(response.explanation.streams):
        raise old_release_error()


def old_release_error() -> Unavailable:
    """Return the error for a node whose release is too old to serve the request.

    The error is retryable, because another node may already have been upgraded.
    """
    return Unavailable(
        "the node or its master runs an older release, which matches queries differently; upgrade the nodes",
        variant=ErrorVariant.OLD_RELEASE,
    )


def check_combinable(
    message: pb.Explanation, *, streams: Sequence[str], query_version: int, event_time_fields: tuple[str, ...]
) -> None:
    """Raise Unavailable unless a response follows the same rules as the earlier ones, which the keywords describe."""
    check_same_streams(message.streams, earlier=streams)
    if message.query_version != query_version:
        # A read can wait for an upgraded node to return, but an old one may never come back.
        is_older = message.query_version < query_version
        raise Unavailable(
            "cannot continue the search here, because the nodes' releases match fields differently; run it again",
            variant=ErrorVariant.OLD_RELEASE if is_older else ErrorVariant.QUERY_VERSION_DIFFERS,
        )
    if message.uses_event_time and tuple(message.event_time_fields) != event_time_fields:
        raise Unavailable(
            "cannot continue the search: it started with search.event_time set to "
            f"{list(event_time_fields)}, but this node uses {list(message.event_time_fields)}; retry once "
            "all nodes use the same setting",
            variant=ErrorVariant.EVENT_TIME_DIFFERS,
        )


def check_same_streams(streams: Sequence[str], *, earlier: Sequence[str]) -> None:
    """Raise Unavailable if two search responses are limited to different streams and so cannot be combined."""
    if tuple(streams) != tuple(earlier):
        raise streams_changed_error()


def streams_changed_error() -> Unavailable:
    return Unavailable(
        "the token's streams have changed since the read started, or differ between nodes; retry once"
        " all nodes use the same tokens file",
        variant=ErrorVariant.STREAMS_DIFFER,
    )
