"""Copy a running node's search index and log directly to a new or wiped node.

1. The sender announces its cluster and the size of its log, and the receiver responds with the room left for splits.
2. The sender streams its splits, newest first. They precede the log, because a node deletes splits beyond its log.
3. The sender copies its log as for a backup, and streams the copy without verifying it.
4. The receiver treats that copy as ``restore --join`` treats a backup, so the sender cannot forge records. The splits
   are checked against the log and the erasure orders when the node starts.

A node that started with an empty disk already has the beginning of the log. It can be seeded while it is recovering, so
that no majority counts on it, provided that the cluster's checkpoint covers its records. Its log is replaced atomically
at the very end, and it keeps its promise, rollback counters, erasure orders and other files.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple

from replicad.admin.peers import cluster_checkpoint, peer_config
from replicad.admin.restore import plan_join
from replicad.admin.seed_link import SeedLink, open_link
from replicad.auditor.trust_anchors import gather_trust_anchors
from replicad.config.model import Config
from replicad.errors import CommandRejected, CorruptionError, DiskFullError, ExitCode, OffsetExpired
from replicad.files import exists
from replicad.log.checkpoint import is_of_log
from replicad.progress import Progress, ReportProgress
from replicad.search.index.catalog import DRAFT_NAME
from replicad.search.index.splits import SEALED_NS, SPLIT_NAME, delete, disk_bytes, mark_sealed
from replicad.security.keyring import keyring_of
from replicad.server.node.missing_keys import missing_keys
from replicad.server.services.search.indexer import EVICT_BELOW_BYTES
from replicad.storage.backup import log_bytes, open_unverified_copy, remove_abandoned_copies
from replicad.storage.draft import INDEX_ENTRY, INDEX_NAME
from replicad.storage.errors import translated
from replicad.storage.lock import as_owner_of
from replicad.storage.restore import NodeState, install, recovering_state, restoring
from replicad.storage.verify import VerificationReport

_LOG = "log"
# Empty files would exhaust the inodes, so the room also limits the number of files. A split has a few dozen.
_ROOM_PER_FILE = 16 << 10  # ext4's default ratio of bytes to inodes
_MIN_FILES = 1000


class Seeded(NamedTuple):
    """What a node has received."""

    report: VerificationReport
    splits: int


class _Transfer:
    """Counts and reports the bytes of one phase."""

    def __init__(self, work: str, total_bytes: int, progress: ReportProgress) -> None:
        self._work = work
        self._total_bytes = total_bytes
        self._progress = progress
        self.done_bytes = 0

    def advance(self, size_bytes: int) -> None:
        self.done_bytes += size_bytes
        self._progress(Progress(self._work, self.done_bytes >> 20, self._total_bytes >> 20, "MiB"))


def send_seed(config_file: Path, target: str, *, temp_dir: Path, timeout_s: float, progress: ReportProgress) -> int:
    """Send the local node's data to ``target``, and return the number of splits. Raises ReplicadError."""
    config = peer_config(config_file)
    data_dir = Path(config.data_dir)
    remove_abandoned_copies(temp_dir)  # first, because the new copy may need their space
    with suppress(OSError), as_owner_of(data_dir):
        remove_abandoned_copies(temp_dir)
    progress(Progress(f"waiting for {target}"))
    # Connect first, so that the receiver notices any failure at once.
    with closing(open_link(config, target, listen=False, timeout_s=timeout_s)) as link, translated(f"copy {data_dir}"):
        link.send_header(config.cluster, log_bytes(data_dir, temp_dir=temp_dir, reserve_bytes=_reserve_bytes(config)))
        _, room_bytes = link.receive_header()
        with as_owner_of(data_dir):  # root must not follow the daemon's symlinks
            splits = _send_splits(link, data_dir / INDEX_NAME, room_bytes, progress)
        copy = open_unverified_copy(
            data_dir,
            temp_dir=temp_dir,
            cluster=config.cluster,
            keyring=keyring_of(config),
            get_checkpoint=lambda: cluster_checkpoint(config, patient=True).checkpoint,
            progress=progress,
        )
        with copy:
            transfer = _Transfer("sending the log", os.fstat(copy.fileno()).st_size, progress)
            link.send_file(_LOG, copy, transfer.advance)
        link.receive_header()
    return splits


def _send_splits(link: SeedLink, index: Path, room_bytes: int, progress: ReportProgress) -> int:
    sizes = {}
    with suppress(OSError):  # the index is optional
        sizes = {path: disk_bytes(path) for path in index.iterdir() if SPLIT_NAME.fullmatch(path.name)}
    transfer = _Transfer("sending the search index", min(room_bytes, sum(sizes.values())), progress)
    splits = 0
    for split in sorted(sizes, reverse=True):
        if transfer.done_bytes + sizes[split] >= room_bytes:
            break
        with ExitStack() as stack:
            try:  # open all files first, because the node may delete the split at any time
                files = {path.name: stack.enter_context(path.open("rb")) for path in split.iterdir()}
            except OSError:
                continue
            if any(os.fstat(file.fileno()).st_mtime_ns != SEALED_NS for file in files.values()):
                continue  # the receiver would use it before hashing it
            link.send_header(split.name, len(files))
            for name, file in files.items():
                link.send_file(name, file, transfer.advance)
        splits += 1
    return splits


def receive_seed(
    config_file: Path,
    source: str,
    *,
    with_index: bool,
    all_signatures: bool,
    timeout_s: float,
    progress: ReportProgress,
    warn: Callable[[str], None],
) -> Seeded:
    """Seed the local node from ``source``. Raises ReplicadError, and then keeps nothing that it has received."""
    config = peer_config(config_file)
    data_dir = Path(config.data_dir)
    with restoring(data_dir, may_have_log=True) as draft, ExitStack() as on_failure:
        replaced = recovering_state(data_dir, cluster=config.cluster, node=config.node)
        _check_in_cluster(config, replaced)
        progress(Progress(f"waiting for {source}"))
        with closing(open_link(config, source, listen=True, timeout_s=timeout_s)) as link:
            _delete_splits(data_dir)
            on_failure.callback(_delete_splits, data_dir)
            with translated(f"write to {data_dir}"), as_owner_of(data_dir):
                room_bytes = _offer_room(link, config, with_index=with_index)
                splits = read_files(link, draft, room_bytes=room_bytes, progress=progress)
        try:
            report = _verify_and_install(
                config_file, draft, replaced, all_signatures=all_signatures, progress=progress, warn=warn
            )
        except CorruptionError as exc:
            remedies = [key.remedy for key in missing_keys(config, draft)]
            raise CommandRejected(
                f"the log of {source} failed verification, so it was discarded: {exc}",
                remedy="; ".join(remedies) or "check `replicad-cli status`, and seed from another node",
                exit_code=ExitCode.VERIFY_FAILED,
            ) from exc
        on_failure.pop_all()
    return Seeded(report, splits)


def _check_in_cluster(config: Config, replaced: NodeState | None) -> None:
    """Raise CommandRejected unless a majority has cosigned all of the node's records.

    A node is also recovering after a rollback, and may then have the last copy of records that the cluster has lost.
    """
    if replaced is None or not replaced.state.size:
        return
    with suppress(OffsetExpired):
        current = cluster_checkpoint(config, old_size=replaced.state.size, patient=True)
        if is_of_log(current.checkpoint, replaced.state.membership.log_id) and current.covers(replaced.root):
            return
    raise CommandRejected(
        f"{config.node} was not seeded, because it has records that the cluster's log does not have",
        remedy=f"start the node and check `replicad-cli status`, or move the files in {config.data_dir} elsewhere",
        exit_code=ExitCode.CONFIG,
    )


def _offer_room(link: SeedLink, config: Config, *, with_index: bool) -> int:
    """Respond to the sender's announcement with the number of bytes that its splits may take, and return that."""
    cluster, size_bytes = link.receive_header()
    if cluster != config.cluster:
        raise link.failure(f"it belongs to cluster {cluster}")
    data_dir = Path(config.data_dir)
    index = data_dir / INDEX_NAME
    room_bytes = _room_after_log(data_dir, size_bytes)
    if exists(index) and index.stat().st_dev != data_dir.stat().st_dev:
        room_bytes = shutil.disk_usage(index).free
    room_bytes = max(0, room_bytes - _reserve_bytes(config)) if with_index else 0
    link.send_header("room", room_bytes)
    return room_bytes


def read_files(link: SeedLink, draft: Path, *, room_bytes: int, progress: ReportProgress) -> int:
    """Store the log in ``draft`` and up to ``room_bytes`` of splits in the index, and return the number of splits.

    Raises CommandRejected, DiskFullError or OSError.
    """
    index = draft.with_name(INDEX_NAME)
    splits = 0
    files_left = _MIN_FILES + room_bytes // _ROOM_PER_FILE
    transfer = _Transfer("receiving the search index", 0, progress)
    while True:
        name, number = link.receive_header()
        if name == _LOG:
            break
        if not (room_bytes and SPLIT_NAME.fullmatch(name)) or exists(index / name):
            raise link.failure(f"it sent {name}, which was not requested")
        files_left -= 1 + number
        if files_left < 0:
            raise link.failure("its search index has more files than there is room for")
        index.mkdir(0o700, exist_ok=True)
        unfinished = index / DRAFT_NAME  # the node deletes this directory when it starts
        unfinished.mkdir(0o700)
        for _ in range(number):
            file_name, size_bytes = link.receive_header()
            if exists(unfinished / file_name):  # including "." and ".."
                raise link.failure(f"it sent {file_name}, which already exists")
            if transfer.done_bytes + size_bytes > room_bytes:
                raise link.failure(f"its search index exceeds the {room_bytes >> 20} MiB that there is room for")
            link.receive_content(unfinished / file_name, size_bytes, transfer.advance)
            mark_sealed(unfinished / file_name)
        unfinished.rename(index / name)
        splits += 1
    _room_after_log(draft.parent, number)  # it may be larger than announced
    link.receive_content(draft, number, _Transfer("receiving the log", number, progress).advance)
    link.send_header("received", number)
    return splits


def _verify_and_install(
    config_file: Path,
    draft: Path,
    replaced: NodeState | None,
    *,
    all_signatures: bool,
    progress: ReportProgress,
    warn: Callable[[str], None],
) -> VerificationReport:
    config = peer_config(config_file)  # keys may have been added during the transfer
    plan = plan_join(config_file, draft, gather_trust_anchors(config, (), ()), patient=True)
    report = install(
        draft,
        cluster=config.cluster,
        node=config.node,
        new_log=None,
        keyring=keyring_of(config),
        trust_anchors=plan.trust_anchors,
        newer_orders=plan.orders,
        replaced=replaced,
        all_signatures=all_signatures,
        progress=progress,
        warn=warn,
    )
    if report.fault:
        raise CorruptionError(report.fault.reason)
    return report


def _room_after_log(data_dir: Path, size_bytes: int) -> int:
    free_bytes = shutil.disk_usage(data_dir).free
    if free_bytes < size_bytes:
        raise DiskFullError(
            f"{data_dir} has only {free_bytes >> 20} MiB free, but the log needs {size_bytes >> 20} MiB; "
            "use a larger disk"
        )
    return free_bytes - size_bytes


def _reserve_bytes(config: Config) -> int:
    """Return the free space below which a node starts to delete its splits, and soon rejects posts."""
    return 2 * config.limits.disk_reserve + EVICT_BELOW_BYTES


def _delete_splits(data_dir: Path) -> None:
    index = data_dir / INDEX_NAME
    with translated(f"empty {index}"), as_owner_of(data_dir):
        for path in index.glob("*"):
            if INDEX_ENTRY.fullmatch(path.name):
                delete(path)
