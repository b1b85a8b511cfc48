"""What retention reads in a store: which records have expired, the retain records, and their bases.

* A *size* counts records from offset 0, also dropped ones. The *begin* is the oldest offset that a node keeps.
* A *mark* is a node's own time with its commit size at that time. Marks show the age of records without trust in the
  master's clock.
* A *retain record* is the master's proposal of a new begin. Its id contains that begin, so the index of ids finds it.
* A *base* stands for the dropped records: the retain record, and the hashes from which the Merkle tree continues.
* An archiver *releases* records when it has checked them in its archive. A *plain* consumer has no archiver, and its
  position counts instead.
* The *origin* names a history of the log. It changes when the log is restored or loses data.

All calls block. They raise CorruptionError, and OffsetExpired if the begin moves meanwhile.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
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
from replicad.services.consumers.positions import Positions
from replicad.services.retention.blockers import Wait, WaitKind
from replicad.storage.store import Readable, batch_at, head_at

MARKS_NAME = "marks"
RELEASE_VALID_MS = 25 * 3_600_000  # so that the releases of two archivers that run once a day overlap


class Mark(NamedTuple):
    """By its own clock, a node had committed the first ``size`` records at ``time_ms``."""

    time_ms: int
    size: int


def with_mark(marks: Sequence[Mark], mark: Mark, *, begin: int) -> list[Mark]:
    """Return the marks that still matter, with this one.

    While the log does not grow, its first and its latest mark stay. The latest one bounds the age of the next records
    if the clock then falls behind.

    Marks are in the order in which they were made. For example, size 50 at 1:00, 2:00 and 3:00 leaves the marks of 1:00
    and 3:00.
    """
    kept = [older for older in marks if older.size >= begin]
    if mark.size == 0:
        return kept
    if not kept:
        return [mark]
    last = kept[-1]
    if last == mark or (last.size > mark.size and last.time_ms <= mark.time_ms):
        return kept  # the last mark already shows that these records are so old
    if len(kept) > 1:
        before_last = kept[-2]
        if before_last.size == mark.size and before_last.time_ms <= last.time_ms <= mark.time_ms:
            kept.pop()  # the log is idle, so the new mark replaces the latest one
    return [*kept, mark]


def expired_size(store: Readable, marks: Sequence[Mark], *, now: Mark, keep_ms: int) -> int:
    """Return the size below which all records are at least ``keep_ms`` old. A batch ends there.

    ``now`` has this node's time and its commit size on disk. The node's marks decide. Only below the first mark, the
    master's times of the batches do. A time from the future is ignored, and none counts as older than an earlier one.
    """
    begin = store.begin
    cut_ms = now.time_ms - keep_ms  # records of this time or older have expired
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
    """Return the size up to ``stop`` below which all records have expired by the times of their batches.

    A batch is *old* up to ``cut_ms``, and *young* up to ``latest_ms``. A later time is wrong, because this node had the
    batch by then. Such a batch expires with the next old one. Nothing expires from the first young batch on.

    For example, of the batches "old, wrong, old, wrong, young, old", the first three have expired.
    """

    def first_batch(start: int, end: int, *, since_ms: int = 0, until_ms: int = MAX_INT64) -> int:
        """Return the offset of the first batch from ``since_ms`` and before ``until_ms``; ``end`` if there is none."""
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
    """Consumers let retention drop the records below ``size``. ``wait`` names the one that allows no more."""

    size: int
    wait: Wait | None = None


def consent_of(
    positions: Positions, names: Iterable[str], *, origin: str | None, size: int, now_ms: int | None = None
) -> Consent:
    """Return what all these consumers allow, by the first ``size`` records.

    A position counts only if it was written in this ``origin``; with None, in any. With ``now_ms``, a release counts
    only if it is recent: the master needs that for a new retain record, but a node obeys an old one at any time.
    """
    least = Consent(MAX_INT64)  # without consumers, there is no limit
    for name in sorted(names):  # of several that allow equally little, the first by name is reported
        state = positions.newest(name, size)
        if state is None or state.action == REMOVE:
            consent = _consent(0, name, "which does not exist", WaitKind.MISSING_CONSUMER)
        else:
            consent = _allowed_by(state, origin, now_ms)
            # Records that were given up for this consumer need no release.
            consent = Consent(max(consent.size, state.given_up), consent.wait)
        if consent.size < least.size:
            least = consent
    return least


def _allowed_by(state: Position, origin: str | None, now_ms: int | None) -> Consent:
    """Return what one consumer allows. :func:`consent_of` explains the arguments."""
    if origin is not None and origin != state.origin:
        return _consent(0, state.name, "which has not moved since the log was restored or lost data")
    if state.limited:
        return _consent(0, state.name, "whose position is from a token that is limited to streams")
    if state.plain:
        return _consent(state.position, state.name, f"at position {state.position}")
    if state.released is None:
        return _consent(0, state.name, "which has no archiver and is not plain", WaitKind.NO_ARCHIVER)
    is_recent = now_ms is None or abs(now_ms - state.released_ms) <= RELEASE_VALID_MS
    size = state.released if is_recent else 0
    return _consent(size, state.name, "whose archiver checks expired records before they are dropped")


def _consent(size: int, name: str, why: str, kind: WaitKind = WaitKind.CONSUMER) -> Consent:
    return Consent(size, Wait(kind, f"the consumer {name}, {why}", consumer=name))


def last_retain(store: Readable, *, size: int, at_most: int = MAX_INT64 - 1) -> RetentionRecord | None:
    """Return the retain record with the greatest begin up to ``at_most``, among the first ``size`` records."""
    if (entry := store.last_id(RETENTION_PREFIX, retention_record_id(at_most + 1), size=size)) is None:
        return None
    record_id, offset = entry
    try:
        retain = parse_retention_record(_payload(store, record_id, offset))
    except ValueError as exc:
        raise CorruptionError(f"the record at offset {offset} is invalid: {exc}", offset=offset) from exc
    if retention_record_id(retain.begin) != record_id or retain.begin >= offset:
        raise CorruptionError(f"the retain record at offset {offset} has a wrong begin", offset=offset)
    return retain


def majority_size(sizes: Mapping[str, int], voters: Sequence[str]) -> int:
    """Return the greatest size that a majority of the voters allows to drop. A missing voter allows none.

    For example, if three voters allow 900, 500 and 0, two of them allow 500.
    """
    descending = sorted((sizes.get(name, 0) for name in voters), reverse=True)
    majority = len(voters) // 2 + 1
    return descending[majority - 1]


def base_to_drop(store: Readable, allowed: int, *, size: int) -> Base | None:
    """Return the base of the last committed retain record that this node agrees with; None if it has that already."""
    if allowed <= store.begin:
        return None
    retain = last_retain(store, size=size, at_most=allowed)
    if retain is None or retain.begin <= store.begin:
        return None
    return base_for(store, retain)


def next_retain(store: Readable, allowed: int, *, size: int) -> RetentionRecord | None:
    """Return the retain record that drops at most ``allowed`` records; None if the last one has dropped as many.

    ``size`` is the commit size.
    """
    last = last_retain(store, size=MAX_INT64)  # also one that is not committed yet
    proposed_begin = max(store.begin, last.begin if last else 0)
    first_kept = min(allowed, size - 1)  # the last committed batch always stays: its signed root proves the base
    if first_kept <= proposed_begin:
        return None
    batch = head_at(store, first_kept)  # only whole batches are dropped
    if batch.first_offset <= proposed_begin:
        return None
    # A retain record has a copy of the record that opened the epoch at its begin. The original may be dropped already.
    if last and last.epoch == batch.epoch:
        return last._replace(begin=batch.first_offset)
    record_id = epoch_record_id(batch.epoch)
    if (offset := store.find_ids([record_id]).get(record_id)) is None:
        raise CorruptionError(f"the index of ids lacks the first record of epoch {batch.epoch}")
    return RetentionRecord(batch.first_offset, batch.epoch, offset, _payload(store, record_id, offset))


def base_for(store: Readable, retain: RetentionRecord) -> Base:
    """Return the base for a retain record, after a check that the signed root of the batch at its begin covers it.

    The base keeps the tree's *edge*: the hashes from which it continues at the begin. After the drop, a damaged edge
    could not be computed again from this node's records.
    """
    begin = retain.begin
    batch = batch_at(store, begin)
    if (batch.first_offset, batch.epoch) != (begin, retain.epoch):
        raise CorruptionError(f"no batch of epoch {retain.epoch} begins at offset {begin}, as a retain record says")
    base = Base(retain, tuple(store.with_tree(begin, lambda hashes: edge_of(hashes, begin))))
    tree = base.tree()
    tree.append(leaf_hashes_of(batch))
    if tree.root() != batch.root:
        raise TreeCorruptionError(f"the stored tree does not have the signed root at size {batch.end}")
    return base


def _payload(store: Readable, record_id: str, offset: int) -> bytes:
    """Return the payload of a record that the index of ids has at this offset."""
    [record] = store.records([offset])
    if record.id != record_id:
        raise CorruptionError(f"the index of ids has {record_id!r} at offset {offset}, which has another id")
    return record.payload


def save_marks(data_dir: Path, store: Readable, marks: Sequence[Mark]) -> None:
    """Replace the file of the marks, which must not be empty. The root ties them to this log. Raises OSError."""
    content = json.dumps({"root": store.root_at(marks[-1].size).hex(), "marks": marks}, separators=(",", ":"))
    replace_atomically(data_dir / MARKS_NAME, content.encode(), mode=0o600)


def load_marks(data_dir: Path, store: Readable, *, size: int) -> list[Mark]:
    """Return the saved marks; none if the file is missing or damaged, or is that of another log.

    ``size`` is the commit size.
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
