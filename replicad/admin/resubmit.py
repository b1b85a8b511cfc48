"""Repost quarantined records under their original IDs, so that any already in the log are deduplicated.

The caller becomes the author. A header names the original author, whose own retry the master then still recognizes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from replicad.client import AsyncClient, Posted, Record
from replicad.client.streams import require_all_streams
from replicad.config.model import Config
from replicad.config.role import Role
from replicad.errors import CorruptionError, DataDirectoryError, Erased, IdConflict, OffsetExpired, TooLarge
from replicad.log.erasure import Order, Orders
from replicad.log.record import decode_headers, encode_headers, resubmitted_headers
from replicad.storage.data_dir import open_log
from replicad.storage.erasure import logged_orders
from replicad.wire import rpcs

CONCURRENT_POSTS = 512  # the client combines these into a few frames


class RepostResult(StrEnum):
    """The outcome of reposting a record."""

    POSTED = "posted"
    PRESENT = "present"  # the log already contained this message
    CONFLICT = "conflict"  # the log contains this ID with different content
    ERASED = "erased"  # skipped, because posting it could undo an erasure


class Repost(NamedTuple):
    """A reposted record and its outcome."""

    record: Record
    result: RepostResult
    offset: int | None  # the offset at which the ID is now stored


def known_orders(config: Config) -> Orders:
    """Return the local node's erasure orders, whether or not they are committed or trusted."""
    orders: list[Order] = []
    with suppress(DataDirectoryError), open_log(Path(config.data_dir)) as log:  # the log may have been moved away
        orders += log.stored_orders()
        with suppress(CorruptionError, OffsetExpired):  # only unsigned orders exist nowhere but in the log
            orders += logged_orders(log, size=log.commit_size()).orders
    return Orders(orders)


def committed_copies(config: Config, records: Sequence[Record]) -> dict[str, int]:
    """Return the offsets, by ID, of the records that the local node's log already contains."""
    wanted = {(record.id, encode_headers(record.headers), record.payload) for record in records}
    with suppress(DataDirectoryError), open_log(Path(config.data_dir)) as log:
        committed = range(log.begin, log.commit_size())
        offsets = sorted(filter(committed.__contains__, log.find_ids([record.id for record in records]).values()))
        return {
            copy.id: copy.offset for copy in log.records(offsets) if (copy.id, copy.headers, copy.payload) in wanted
        }
    return {}


async def repost_records(
    client: AsyncClient,
    records: Iterable[Record],
    *,
    orders: Orders,
    write_concern: str,
    report: Callable[[Repost], None],
    confirm_dropped: Callable[[int], None] | None,
    find_copies: Callable[[Sequence[Record]], Mapping[str, int]] = lambda _: {},
) -> None:
    """Repost quarantined records concurrently.

    Args:
        client: A client that is allowed to post to all streams.
        records: The records, ordered by original offset.
        orders: The node's erasure orders. Records that they cover are skipped.
        write_concern: The write concern for each post.
        report: Called with each result, in record order.
        confirm_dropped: If the records' original offsets are below the log's start offset, this is called with the
            start offset before anything is posted, and may raise an exception to abort. Confirmation is needed because
            a record cannot be deduplicated against a copy that retention has deleted.
        find_copies: See :func:`committed_copies`. Used if the client is not a reader, because the master then does not
            compare a record with its author's own retry.

    Raises:
        ServiceError: A post failed for a reason other than an ID conflict. Concurrent posts that succeeded are reported
            before the first such error is raised.
    """
    principal = await client.principal()
    require_all_streams(principal, work="resubmit")
    may_read_status = any(role in principal.roles for role in rpcs.FULL_STATUS.roles)
    remaining = iter(records)
    group = list(islice(remaining, CONCURRENT_POSTS))
    if group and confirm_dropped is not None and may_read_status:
        begin = (await client.status()).begin
        if group[0].offset < begin:
            confirm_dropped(begin)
    while group:
        copies = {} if Role.READER in principal.roles else find_copies(group)
        posts = [
            _repost(client, record, orders, write_concern, author=principal.name, copy_at=copies.get(record.id))
            for record in group
        ]
        errors = []
        for response in await asyncio.gather(*posts, return_exceptions=True):
            if isinstance(response, BaseException):
                errors.append(response)
            else:
                report(response)
        if errors:
            raise errors[0]
        group = list(islice(remaining, CONCURRENT_POSTS))


async def _repost(
    client: AsyncClient, record: Record, orders: Orders, write_concern: str, *, author: str, copy_at: int | None
) -> Repost:
    if record.erased or orders.covers(record.id, offset=record.offset, time_ms=record.time_ms):
        return Repost(record, RepostResult.ERASED, None)
    if copy_at is not None:
        return Repost(record, RepostResult.PRESENT, copy_at)
    try:
        posted = await _post_as(author, client, record, write_concern)
    except Erased as erased:
        return Repost(record, RepostResult.ERASED, erased.offset)
    except IdConflict as conflict:
        return Repost(record, RepostResult.CONFLICT, conflict.offset)
    result = RepostResult.PRESENT if posted.duplicate else RepostResult.POSTED
    return Repost(record, result, posted.offset)


async def _post_as(author: str, client: AsyncClient, record: Record, write_concern: str) -> Posted:
    """Post a record, labeled with its original author if that is not ``author``. Raises ServiceError."""
    labeled = resubmitted_headers(encode_headers(record.headers), author=record.author)
    if record.author != author and labeled is not None:
        # If the original author has retried in the meantime, the stored record has no label.
        with suppress(IdConflict, TooLarge):
            return await client.repost(record._replace(headers=decode_headers(labeled)), write_concern=write_concern)
    return await client.repost(record, write_concern=write_concern)
