"""Look up expired records, consumer consent, retention records and log bases in the store.

* Marks (see ages.py) establish the age of records without trusting the master's clock.
* A retention record's ID contains the start offset that it proposes, so it can be found through the ID index.
* A log base consists of a retention record and the hashes needed to continue the Merkle tree.
* An archiver consents to deletion by approving it explicitly. For a plain consumer, its position is used instead.

All functions block. They may raise CorruptionError, or OffsetExpired if the start offset advances concurrently.
"""

from __future__ import annotations

import json
from collections.abc import Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from replicad.errors import CorruptionError, TreeCorruptionError
from replicad.files import replace_atomically
from replicad.log.base import RETENTION_PREFIX, Base, RetentionRecord, parse_retention_record, retention_record_id
from replicad.log.body import leaf_hashes_of
from replicad.log.limits import MAX_INT64
from replicad.log.position import REMOVE, Position
from replicad.log.record import epoch_record_id
from replicad.log.tree import edge_of
from replicad.server.services.consumers.positions import Positions
from replicad.server.services.retention.blockers import Wait, WaitKind
from replicad.storage.erasure import logged_orders
from replicad.storage.store import Readable, batch_at, head_at

MARKS_NAME = "marks"
RELEASE_VALID_MS = 25 * 3_600_000  # long enough for the approvals of two daily archivers to overlap


class Mark(NamedTuple):
    """A node's commit size at ``time_ms``, according to its own clock."""

    time_ms: int
    size: int


def with_mark(marks: Sequence[Mark], mark: Mark, *, begin: int) -> list[Mark]:
    """Return ``marks`` with ``mark`` appended and redundant time marks removed, preserving creation order.

    While the log is idle, successive marks have the same size, and only the first and last are kept. For example, marks
    for size 50 at 1:00, 2:00 and 3:00 are reduced to 1:00 and 3:00. The last mark is needed to bound the age of
    subsequent records in case the clock later falls behind.
    """
    kept = [older for older in marks if older.size >= begin]
    if mark.size == 0:
        return kept
    if not kept:
        return [mark]
    last = kept[-1]
    if last == mark or (last.size > mark.size and last.time_ms <= mark.time_ms):
        return kept  # the last mark already implies the new one
    if len(kept) > 1:
        before_last = kept[-2]
        if before_last.size == mark.size and before_last.time_ms <= last.time_ms <= mark.time_ms:
            kept.pop()  # the log is idle, so the new mark replaces the latest one
    return [*kept, mark]


def expired_size(store: Readable, marks: Sequence[Mark], *, now: Mark, keep_ms: int) -> int:
    """Return the batch boundary below which all records are at least ``keep_ms`` old.

    ``now`` contains this node's current time and persisted commit size. Record ages come from the node's hourly time
    marks. For records that predate the first mark, the master's batch timestamps are used instead. Timestamps in the
    future are ignored, and a record is never considered older than the records before it.
    """
    begin = store.begin
    cut_ms = now.time_ms - keep_ms  # records at or before this time have expired
    marks = [mark for mark in marks if begin <= mark.size <= now.size]
    last_expired = None
    for mark in marks:
        if mark.time_ms > now.time_ms:
            continue
        if mark.time_ms > cut_ms:
            break
        last_expired = mark
    if last_expired is not None:
        return last_expired.size
    first_mark = marks[0] if marks else Mark(now.time_ms, max(begin, now.size))
    latest_ms = min(first_mark.time_ms, now.time_ms)
    return _expired_by_batches(store, begin=begin, stop=first_mark.size, cut_ms=cut_ms, latest_ms=latest_ms)


def _expired_by_batches(store: Readable, *, begin: int, stop: int, cut_ms: int, latest_ms: int) -> int:
    """Return the offset, at most ``stop``, below which all records have expired according to batch timestamps.

    Each batch is classified by its timestamp:

    - *old*: at or before ``cut_ms``. The batch has expired.
    - *young*: after ``cut_ms``, but no later than ``latest_ms``. Expiry stops at the first such batch.
    - *wrong*: after ``latest_ms``, when this node already had the batch. It expires with the next old batch.

    For example, in the sequence "old, wrong, old, wrong, young, old", the first three batches have expired.
    """

    def first_batch(start: int, end: int, *, since_ms: int = 0, until_ms: int = MAX_INT64) -> int:
        """Return the offset of the first batch with a timestamp in ``[since_ms, until_ms)``, or ``end``."""
        batch = store.find_batch(start, until_offset=end, since_ms=since_ms, until_ms=until_ms)
        return batch.first_offset if batch else end

    first_young = first_batch(begin, stop, since_ms=cut_ms + 1, until_ms=latest_ms + 1)
    next_old = begin
    while True:
        end_of_old = first_batch(next_old, first_young, since_ms=cut_ms + 1)
        next_old = first_batch(end_of_old, first_young, until_ms=cut_ms + 1)
        if next_old >= first_young:
            return end_of_old


class Consent(NamedTuple):
    """The consumers' permission to delete records below ``size``.

    ``wait`` identifies the consumer that is preventing further deletion, if any.
    """

    size: int
    wait: Wait | None = None


def consent_of(
    positions: Positions,
    names: Iterable[str],
    *,
    origin: str | None,
    size: int,
    now_ms: int | None = None,
    holds: Container[str] = (),
) -> Consent:
    """Return the offset below which all the named consumers allow deletion, based on the first ``size`` records.

    Consumer positions written under a different log ``origin`` are ignored; pass None to accept any origin.
    The plain consumers in ``holds`` are exempt, because they never advance, and would block retention after a restore.

    If ``now_ms`` is specified, expired deletion approvals are also ignored. This check is optional because a recent
    approval is required only to append a retention record, not to apply an existing one.
    """
    least = Consent(MAX_INT64)  # without consumers, there is no limit
    least_position = 0
    for name in sorted(names):
        state = positions.newest(name, size)
        if state is None or state.action == REMOVE:
            consent = _consent(0, name, "which does not exist", WaitKind.MISSING_CONSUMER)
        elif state.plain and name in holds:
            consent = _allowed_by(state, None, now_ms)
        else:
            consent = _allowed_by(state, origin, now_ms)
            # Records that an admin has given up for this consumer do not need approval.
            consent = Consent(max(consent.size, state.given_up), consent.wait)
        # In a tie, blame the consumer that is further behind, because no archiver approves beyond its position.
        position = state.position if state and state.action != REMOVE else -1
        if (consent.size, position) < (least.size, least_position):
            least = consent
            least_position = position
    return least


def _allowed_by(state: Position, origin: str | None, now_ms: int | None) -> Consent:
    """Return the offset below which one consumer allows deletion. See :func:`consent_of` for the arguments."""
    if origin is not None and origin != state.origin:
        return _consent(0, state.name, "which has not advanced since the log was restored or lost data")
    if state.limited:
        return _consent(0, state.name, "whose position was committed with a stream-limited token")
    if state.plain:
        return _consent(state.position, state.name, f"at position {state.position}")
    if state.released is None:
        return _consent(0, state.name, "which has no archiver and is not plain", WaitKind.NO_ARCHIVER)
    is_recent = now_ms is None or abs(now_ms - state.released_ms) <= RELEASE_VALID_MS
    size = state.released if is_recent else 0
    return _consent(size, state.name, "whose archiver must verify expired records before they are deleted")


def _consent(size: int, name: str, why: str, kind: WaitKind = WaitKind.CONSUMER) -> Consent:
    return Consent(size, Wait(kind, f"consumer {name}, {why}", consumer=name))


def last_retain(store: Readable, *, size: int, at_most: int = MAX_INT64 - 1) -> RetentionRecord | None:
    """Return the retention record with the highest start offset that does not exceed ``at_most``, if any.

    Only the first ``size`` records of the log are searched.
    """
    if (entry := store.last_id(RETENTION_PREFIX, retention_record_id(at_most + 1), size=size)) is None:
        return None
    record_id, offset = entry
    try:
        retain = parse_retention_record(_payload(store, record_id, offset))
    except ValueError as exc:
        raise CorruptionError(f"the record at offset {offset} is invalid: {exc}", offset=offset) from exc
    if retention_record_id(retain.begin) != record_id or retain.begin >= offset:
        raise CorruptionError(f"the retention record at offset {offset} has an invalid start offset", offset=offset)
    return retain


def majority_size(sizes: Mapping[str, int], voters: Sequence[str]) -> int:
    """Return the highest offset below which a majority of voters allows deletion. A missing vote counts as 0.

    For example, if three voters allow 900, 500 and 0, the result is 500.
    """
    descending = sorted((sizes.get(name, 0) for name in voters), reverse=True)
    majority = len(voters) // 2 + 1
    return descending[majority - 1]


def base_to_drop(store: Readable, allowed: int, *, size: int) -> Base | None:
    """Return the log base for the latest committed retention record whose start offset is at most ``allowed``.

    Return None if there is no such record or it has already been applied.
    """
    if allowed <= store.begin:
        return None
    retain = last_retain(store, size=size, at_most=allowed)
    if retain is None or retain.begin <= store.begin:
        return None
    return base_for(store, retain)


def next_retain(store: Readable, allowed: int, *, size: int) -> RetentionRecord | None:
    """Build a retention record that advances the start offset to at most ``allowed``.

    Return None if the start offset cannot advance. ``size`` is the commit size.
    """
    last = last_retain(store, size=MAX_INT64)  # including uncommitted records
    proposed_begin = max(store.begin, last.begin if last else 0)
    first_kept = min(allowed, size - 1)  # keep the last committed batch, whose signed root verifies the log base
    if first_kept <= proposed_begin:
        return None
    batch = head_at(store, first_kept)  # only whole batches are deleted
    if batch.first_offset <= proposed_begin:
        return None
    erasures = logged_orders(store, size=batch.first_offset).chain
    # A retention record embeds the first record of the epoch at its start offset. The original may already be deleted.
    if last and last.epoch == batch.epoch:
        return last._replace(begin=batch.first_offset, erasures=erasures)
    record_id = epoch_record_id(batch.epoch)
    if (offset := store.find_ids([record_id]).get(record_id)) is None:
        raise CorruptionError(f"the ID index is missing the first record of epoch {batch.epoch}")
    return RetentionRecord(batch.first_offset, batch.epoch, offset, _payload(store, record_id, offset), erasures)


def base_for(store: Readable, retain: RetentionRecord) -> Base:
    """Build the log base for a retention record, and verify it against the signed root of the first retained batch.

    The log base stores the hashes needed to continue the Merkle tree from the start offset (the tree's *edge*). They
    must be verified now, because they cannot be recomputed locally once the records are deleted.
    """
    begin = retain.begin
    batch = batch_at(store, begin)
    if (batch.first_offset, batch.epoch) != (begin, retain.epoch):
        raise CorruptionError(f"retention record mismatch: no batch of epoch {retain.epoch} starts at offset {begin}")
    if retain.erasures != logged_orders(store, size=begin).chain:
        raise CorruptionError(f"retention record mismatch: it misstates the erasures below offset {begin}")
    base = Base(retain, tuple(store.with_tree(begin, lambda hashes: edge_of(hashes, begin))))
    tree = base.tree()
    tree.append(leaf_hashes_of(batch))
    if tree.root() != batch.root:
        raise TreeCorruptionError(f"the stored tree does not match the signed root at size {batch.end}")
    return base


def _payload(store: Readable, record_id: str, offset: int) -> bytes:
    """Return the payload at ``offset``. Raises CorruptionError if the record's ID is not ``record_id``."""
    [record] = store.records([offset])
    if record.id != record_id:
        raise CorruptionError(f"the ID index maps {record_id!r} to offset {offset}, which has a different ID")
    return record.payload


def save_marks(data_dir: Path, store: Readable, marks: Sequence[Mark]) -> None:
    """Save the time marks, with a Merkle root that identifies the log they describe.

    ``marks`` must not be empty. Raises OSError.
    """
    content = json.dumps({"root": store.root_at(marks[-1].size).hex(), "marks": marks}, separators=(",", ":"))
    replace_atomically(data_dir / MARKS_NAME, content.encode(), mode=0o600)


def load_marks(data_dir: Path, store: Readable, *, size: int) -> list[Mark]:
    """Return the saved time marks, or an empty list if the file is missing, corrupt or from a different log.

    ``size`` is the node's current commit size.
    """
    try:
        saved = json.loads((data_dir / MARKS_NAME).read_bytes())
        marks = [Mark(int(time_ms), int(marked_size)) for time_ms, marked_size in saved["marks"]]
        root = bytes.fromhex(saved["root"])
    except (OSError, ValueError, TypeError, KeyError, OverflowError, RecursionError):
        return []
    if not marks:
        return []
    sizes = [mark.size for mark in marks]
    if sizes != sorted(sizes) or not store.begin <= sizes[-1] <= size:
        return []
    return marks if store.root_at(sizes[-1]) == root else []
