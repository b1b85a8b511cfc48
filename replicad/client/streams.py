"""Apply the selected stream to message IDs and read filters. See :mod:`replicad.log.streams` for background.

A method's ``stream`` argument overrides the client's default stream, which in turn overrides the environment. Nodes
never modify IDs, because the ID is an input to an encrypted message's content tag. The client therefore adds the stream
prefix itself, before encrypting.

An empty stream name is always rejected. Otherwise an unset variable could accidentally select all streams.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from replicad.client.payloads import id_text
from replicad.client.retry import copy_error
from replicad.client.types import Filters, Id, Principal, StreamChoice
from replicad.errors import BadRequest, ErrorVariant, Forbidden, NotFound
from replicad.log.streams import ID_HAS_STREAM, id_in_stream, stream_fault, stream_of, streams_text
from replicad.query.filters import Filter
from replicad.query.words import check_texts


def chosen_stream(stream: StreamChoice, *, default: str) -> str:
    """Return the stream for a post or lookup, or "" for none. Raises BadRequest."""
    if stream is None:
        return default
    if stream is False:
        return ""
    if fault := stream_fault(stream):
        raise BadRequest(fault)
    return stream


def filter_of(filters: Filters, *, default_stream: str, include_system: bool = False) -> Filter:
    """Build the filter for a read. Raises BadRequest.

    ``default_stream`` and ``include_system`` apply unless ``filters`` overrides them.
    """
    arguments: dict[str, Any] = {"include_system": include_system, **filters}
    stream = filters.get("stream")
    if stream is None:
        arguments["stream"] = default_stream or None
    elif stream is False:
        arguments["stream"] = None
    if filters.get("id") is not None:
        arguments["id"] = id_text(filters["id"])
    where = arguments.pop("where", None)
    match = Filter.of(**arguments)
    check_texts(match.texts)
    if where is None:
        return match
    from replicad.client.where import narrowed_query  # noqa: PLC0415 - would slow down startup

    return replace(match, query=narrowed_query(match.query, where))


@contextmanager
def looking_up(key: Id, *, stream: str) -> Iterator[str]:
    """Yield ``key`` with the stream prefix added, for use in an ID lookup. Raises BadRequest.

    If the ``with`` block raises NotFound, a remark about stream prefixes is added to the error message. ``key`` need
    not be a valid message ID, because log shippers can use any string as an event ID.
    """
    key = id_text(key)
    if not key:
        raise BadRequest(f"id must be a non-empty str, not {key!r}")
    record_id = Filter.of(id=id_in_stream(key, stream=stream)).id  # rejects strings that cannot be sent in a request
    try:
        yield record_id
    except NotFound as error:
        if record_id != key:
            raise copy_error(error, f"{error.message}; with the stream prefix, the ID is {record_id!r}") from None
        if not stream_of(key) and error.variant != ErrorVariant.SOURCE_EVENT_ID:
            raise copy_error(error, f"{error.message}; {ID_HAS_STREAM}") from None
        raise


def require_all_streams(principal: Principal, *, work: str) -> None:
    """Raise Forbidden if the principal is stream-limited. ``work`` describes the operation in the error message."""
    if principal.streams:
        raise Forbidden(
            f"{principal.name} is limited to {streams_text(principal.streams)}, but {work} needs access to all "
            "records; use a token that is not stream-limited",
            variant=ErrorVariant.LIMITED,
        )
