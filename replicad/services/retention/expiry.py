"""What retention reads in a store: which records have expired, the retain records, and their bases.

All calls block. They raise DamagedError, and OffsetExpired if the begin moves meanwhile.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from pathlib import Path
from typing import NamedTuple

from replicad.errors import DamagedError, TreeDamagedError
from replicad.files import replace_atomically
from replicad.log.base import RETAIN_PREFIX, Base, Retain, parse_retain, retain_id
from replicad.log.body import leaf_hashes_of
from replicad.log.limits import MAX_INT64
from replicad.log.position import REMOVE, Position
from replicad.log.record import epoch_record_id
from replicad.log.tree import edge_of
from replicad.services.consumers.positions import Positions
from replicad.storage.data_dir import open_log
from replicad.storage.store import Readable, batch_at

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
    """
    kept = [each for each in marks if each.size >= begin]
    if not mark.size or (kept and (kept[-1].size > mark.size or kept[-1] == mark) and kept[-1].time_ms <= mark.time_ms):
        return kept
    is_idle = len(kept) > 1 and kept[-2].size == mark.size and kept[-2].time_ms <= kept[-1].time_ms <= mark.time_ms
    return [*(kept[:-1] if is_idle else kept), mark]


def expired_size(store: Readable, marks: Sequence[Mark], *, now: Mark, keep_ms: int) -> int:
    """Return the size below which all records are at least ``keep_ms`` old. A batch ends there.

    ``now`` has this node's time and its commit size on disk. The node's marks decide. Only below the first mark, the
    master's times of the batches do. A time from the future is ignored, and none counts as older than an earlier one.
    """
    begin, cut_ms = store.begin, now.time_ms - keep_ms
    marks = [each for each in marks if begin <= each.size <= now.size]
    sane = [each for each in marks if each.time_ms <= now.time_ms]
    times = accumulate((each.time_ms for each in sane), max)
    if old := [each.size for each, time_ms in zip(sane, times, strict=True) if time_ms <= cut_ms]:
        return old[-1]
    first_ms, stop = marks[0] if marks else (now.time_ms, max(begin, now.size))

    def first_offset(start: int, since_ms: int, until_ms: int = MAX_INT64) -> int:
        found = store.read(start, max_bytes=1, until_offset=stop, since_ms=since_ms, until_ms=until_ms)
        return found[0].first_offset if found else stop

    stop = first_offset(begin, cut_ms + 1, min(first_ms, now.time_ms) + 1)
    size = first_offset(begin, cut_ms + 1)
    while (later := first_offset(size, 0, cut_ms + 1)) < stop:  # batches from the future, and an old one after them
        size = first_offset(later, cut_ms + 1)
    return size


class Consent(NamedTuple):
    """Consumers let retention drop the records below ``size``. ``holder`` says, for people, which allows no more."""

    size: int
    holder: str = ""


def consent_of(
    positions: Positions, names: Iterable[str], *, origin: str | None, size: int, now_ms: int | None = None
) -> Consent:
    """Return what all these consumers allow, by the first ``size`` records.

    A position counts only if it was written in this ``origin``; with None, in any. With ``now_ms``, a release counts
    only if it is recent: the master needs that for a new retain record, but a node obeys an old one at any time.
    """
    consents = [Consent(MAX_INT64)]
    for name in names:
        state = positions.newest(name, size)
        if state is None or state.action == REMOVE:
            consents.append(Consent(0, f"the consumer {name}, which does not exist"))
        else:
            allowed, why = _allowed_by(state, origin, now_ms)
            consents.append(Consent(max(allowed, state.given_up), f"the consumer {name}, {why}"))
    return min(consents)


def _allowed_by(state: Position, origin: str | None, now_ms: int | None) -> tuple[int, str]:
    if origin not in (None, state.origin):
        return 0, "which has not moved since the log was restored or lost data"
    if state.plain:
        return state.position, f"at position {state.position}"
    if state.released is None:
        return 0, "which has no archiver and is not plain"
    is_recent = now_ms is None or abs(now_ms - state.released_ms) <= RELEASE_VALID_MS
    return state.released if is_recent else 0, "whose archiver checks expired records before they are dropped"


def last_retain(store: Readable, *, size: int, at_most: int = MAX_INT64 - 1) -> Retain | None:
    """Return the retain record with the greatest begin up to ``at_most``, among the first ``size`` records."""
    if (found := store.last_id(RETAIN_PREFIX, retain_id(at_most + 1), size=size)) is None:
        return None
    record_id, offset = found
    try:
        retain = parse_retain(_payload(store, record_id, offset))
    except ValueError as exc:
        raise DamagedError(f"the record at offset {offset} is invalid: {exc}", offset=offset) from exc
    if retain_id(retain.begin) != record_id or retain.begin >= offset:
        raise DamagedError(f"the retain record at offset {offset} has a wrong begin", offset=offset)
    return retain


def majority_size(sizes: Mapping[str, int], voters: Sequence[str]) -> int:
    """Return the greatest size that a majority of the voters allows to drop. A missing voter allows none."""
    return sorted((sizes.get(name, 0) for name in voters), reverse=True)[len(voters) // 2]


def base_to_drop(store: Readable, allowed: int, *, size: int) -> Base | None:
    """Return the base of the last committed retain record that this node agrees with; None if it has that already."""
    retain = last_retain(store, size=size, at_most=allowed) if allowed > store.begin else None
    return base_for(store, retain) if retain and retain.begin > store.begin else None


def next_retain(store: Readable, allowed: int, *, size: int) -> Retain | None:
    """Return the retain record that drops at most ``allowed`` records; None if the last one has dropped as many.

    ``size`` is the commit size.
    """
    last = last_retain(store, size=MAX_INT64)
    if min(allowed, size - 1) <= (known := max(store.begin, last.begin if last else 0)):
        return None
    if (batch := batch_at(store, min(allowed, size - 1))).first_offset <= known:
        return None
    if last and last.epoch == batch.epoch:
        return last._replace(begin=batch.first_offset)
    record_id = epoch_record_id(batch.epoch)
    if (offset := store.find_ids([record_id]).get(record_id)) is None:
        raise DamagedError(f"the index of ids lacks the first record of epoch {batch.epoch}")
    return Retain(batch.first_offset, batch.epoch, offset, _payload(store, record_id, offset))


def base_for(store: Readable, retain: Retain) -> Base:
    """Return the base for a retain record, after a check that the signed root of the batch at its begin covers it."""
    begin, batch = retain.begin, batch_at(store, retain.begin)
    if (batch.first_offset, batch.epoch) != (begin, retain.epoch):
        raise DamagedError(f"no batch of epoch {retain.epoch} begins at offset {begin}, as a retain record says")
    base = Base(retain, tuple(store.with_tree(begin, lambda hashes: edge_of(hashes, begin))))
    tree = base.tree()
    tree.append(leaf_hashes_of(batch))
    if tree.root() != batch.root:
        raise TreeDamagedError(f"the stored tree does not have the signed root at size {batch.end}")
    return base


def _payload(store: Readable, record_id: str, offset: int) -> bytes:
    """Return the payload of a record that the index of ids has at this offset."""
    [record] = store.records([offset])
    if record.id != record_id:
        raise DamagedError(f"the index of ids has {record_id!r} at offset {offset}, which has another id")
    return record.payload


def save_marks(data_dir: Path, store: Readable, marks: Sequence[Mark]) -> None:
    """Replace the file of the marks, which must not be empty. Raises OSError."""
    content = json.dumps({"root": store.root_at(marks[-1].size).hex(), "marks": marks}, separators=(",", ":"))
    replace_atomically(data_dir / MARKS_NAME, content.encode(), mode=0o600)


def load_marks(data_dir: Path, store: Readable, *, size: int) -> list[Mark]:
    """Return the saved marks; none if the file is missing or damaged, or is that of another log.

    ``size`` is the commit size.
    """
    try:
        saved = json.loads((data_dir / MARKS_NAME).read_bytes())
        marks, root = [Mark(*map(int, each)) for each in saved["marks"]], bytes.fromhex(saved["root"])
    except (OSError, ValueError, TypeError, KeyError, OverflowError, RecursionError):
        return []
    sizes = [each.size for each in marks]
    is_valid = marks and sizes == sorted(sizes) and store.begin <= sizes[-1] <= size
    return marks if is_valid and store.root_at(sizes[-1]) == root else []


class Preview(NamedTuple):
    """What a setting of retention would do to a node's log. The sizes are at least ``begin``."""

    begin: int
    size: int  # committed
    expired: int
    allowed: int  # by the consumers, too
    waits_for: str


def preview(data_dir: Path, *, keep_ms: int, wait_for: Iterable[str], now_ms: int) -> Preview:
    """Return what these settings allow now; the node may be running. Raises StorageError, OSError."""
    with open_log(data_dir) as log:
        size = log.commit_size()
        expired = expired_size(log, load_marks(data_dir, log, size=size), now=Mark(now_ms, size), keep_ms=keep_ms)
        consumed, why = consent_of(Positions(log), wait_for, origin=None, size=size)
        return Preview(log.begin, size, expired, max(log.begin, min(expired, consumed)), why)
