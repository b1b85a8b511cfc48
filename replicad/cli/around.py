"""Read a record and its neighbors for ``list --around``, as the web UI does in gateway/static/around.js.

Each side is a list of ranges, read outward from the record. In arrival order, one range of offsets suffices. Event
order is by time and then by offset, so it needs two: the rest of the record's millisecond, and all times beyond it.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import click

from replicad.errors import CommandRejected, ExitCode

if TYPE_CHECKING:  # the client imports gRPC, which is slow
    from replicad.client import AsyncClient, Explanation, Record

DEFAULT_NEIGHBORS = 25  # on each side

_EPOCH = datetime.fromtimestamp(0, UTC)
_CONFLICTS = {
    "query": "QUERY",
    "id": "--id",
    "author": "--author",
    "headers": "--header",
    "text": "--text",
    "since": "--since",
    "until": "--until",
    "from_offset": "--from",
    "before_offset": "--before",
    "last": "--last",
}

_Options = dict[str, Any]  # for AsyncClient.list_batches


def check_around_options(options: Mapping[str, Any]) -> None:
    """Raise click.UsageError if another option also selects records."""
    if conflicts := [flag for name, flag in _CONFLICTS.items() if options[name] not in (None, (), {})]:
        raise click.UsageError(
            f"--around prints all neighbors in the selected streams; omit {', '.join(conflicts)}, "
            "and set their number with --limit"
        )


async def surrounding_batches(
    client: AsyncClient,
    offset: int,
    *,
    limit: int | None,
    newest_first: bool,
    order: str,
    explained: Callable[[Explanation], None] = lambda _: None,
    **options: Any,
) -> AsyncGenerator[list[Record], None]:
    """Yield the record with up to ``limit`` records on each side. Raises CommandRejected, ServiceError."""
    limit = DEFAULT_NEIGHBORS if limit is None else limit
    options["include_undecided"] = False  # such a record would appear in several ranges of event time
    if order == "event":
        options["query"] = "*"  # nodes name their event time fields only in response to a query
    explanations: list[Explanation] = []
    only_middle = {"from_offset": offset, "before_offset": offset + 1, "explained": explanations.append}
    middle = await _read(client, [options | only_middle], limit=1)
    if not middle:
        raise CommandRejected(
            f"offset {offset} does not exist, or is not in the selected streams that the token can read",
            exit_code=ExitCode.NOT_FOUND,
            remedy="check the offset and --stream; for one of replicad's internal records, add --include-system",
        )
    if explanations:  # the user did not choose the other ranges, so hints about them would mislead
        explained(explanations[-1])

    options |= {"order": order, "min_offset": offset}  # another node may respond to the next reads
    backward = options | {"newest_first": True}
    older = [backward | {"before_offset": offset}]
    newer = [options | {"from_offset": offset + 1}]
    if order == "event":
        since = _event_time(middle[0], explanations[-1].event_time_fields)
        until = since + timedelta(milliseconds=1)
        same_time = {"clock": "event", "since": since, "until": until}
        older = [older[0] | same_time, backward | {"clock": "event", "until": since}]
        newer = [newer[0] | same_time, options | {"clock": "event", "since": until}]
    before = await _read(client, older, limit=limit)
    after = await _read(client, newer, limit=limit)
    records = [*reversed(before), *middle, *after]
    yield records[::-1] if newest_first else records


async def _read(client: AsyncClient, ranges: Sequence[_Options], *, limit: int) -> list[Record]:
    records: list[Record] = []
    for options in ranges:
        if len(records) < limit:
            async for batch in client.list_batches(**options, limit=limit - len(records)):
                records += batch
    return records


def _event_time(record: Record, time_fields: Sequence[str]) -> datetime:
    """Return the time by which the nodes sort a record. They cannot read an encrypted payload."""
    from replicad.query.event import Event, time_fields_with  # noqa: PLC0415 - would slow down startup

    event = Event(record._replace(decrypted=False), time_fields_with(time_fields))
    return _EPOCH + timedelta(milliseconds=event.time_ms("@event_time"))
