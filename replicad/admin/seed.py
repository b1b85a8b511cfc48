"""Copy a running node's search index and log directly to a new or wiped node.

1. The sender announces its cluster and the size of its log, and the receiver responds with the room left for splits.
2. The sender streams its splits, newest first. They precede the log, because a node deletes splits beyond its log.
3. The sender copies its log as for a backup, and streams the copy without verifying it.
4. The receiver treats that copy as ``restore --join`` treats a backup, so the sender cannot forge records. The splits
   are checked against the log and the erasure orders when the node starts.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple

from replicad.admin.evidence import gather_evidence
from replicad.admin.peers import cluster_checkpoint, peer_config
from replicad.admin.restore import plan_join
from replicad.admin.seed_link import SeedLink, open_link
from replicad.config.model import Config
from replicad.errors import CommandRejected, CorruptionError, DiskFullError, ExitCode
from replicad.files import exists
from replicad.node.missing_keys import missing_keys
from replicad.progress import Progress, ReportProgress
from replicad.security.keyring import keyring_of
from replicad.services.search.index.catalog import DRAFT_NAME
from replicad.services.search.index.indexer import EVICT_BELOW_BYTES
from replicad.services.search.index.splits import SPLIT_NAME, delete, disk_bytes
from replicad.storage.backup import log_bytes, open_unverified_copy
from replicad.storage.draft import INDEX_ENTRY, INDEX_NAME
from replicad.storage.errors import translated
from replicad.storage.lock import as_owner_of
from replicad.storage.restore import install, restoring
from replicad.storage.verify import VerificationReport

_LOG = "log"
_MAX_SPLIT_FILES = 10_000  # a split has a few dozen; empty files would otherwise exhaust the inodes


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
    """Fill the local node's empty data directory from ``source``. Raises ReplicadError, and then keeps nothing."""
    config = peer_config(config_file)
    data_dir = Path(config.data_dir)
    with restoring(data_dir) as draft, ExitStack() as on_failure:
        progress(Progress(f"waiting for {source}"))
        with closing(open_link(config, source, listen=True, timeout_s=timeout_s)) as link:
            _delete_splits(data_dir)
            on_failure.callback(_delete_splits, data_dir)
            with translated(f"write to {data_dir}"), as_owner_of(data_dir):
                splits = _receive_files(link, config, draft, with_index=with_index, progress=progress)
        try:
            report = _verify_and_install(
                config_file, draft, all_signatures=all_signatures, progress=progress, warn=warn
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


def _receive_files(link: SeedLink, config: Config, draft: Path, *, with_index: bool, progress: ReportProgress) -> int:
    """Store the splits in the index and the log in ``draft``, and return the number of splits."""
    cluster, size_bytes = link.receive_header()
    if cluster != config.cluster:
        raise link.failure(f"it belongs to cluster {cluster}")
    index = draft.with_name(INDEX_NAME)
    room_bytes = _room_after_log(draft.parent, size_bytes)
    if exists(index) and index.stat().st_dev != draft.parent.stat().st_dev:
        room_bytes = shutil.disk_usage(index).free
    room_bytes = max(0, room_bytes - _reserve_bytes(config)) if with_index else 0
    link.send_header("room", room_bytes)

    splits = 0
    transfer = _Transfer("receiving the search index", 0, progress)
    while True:
        name, number = link.receive_header()
        if name == _LOG:
            break
        if not (room_bytes and SPLIT_NAME.fullmatch(name) and number <= _MAX_SPLIT_FILES):
            raise link.failure(f"it sent {name}, which was not requested")
        index.mkdir(0o700, exist_ok=True)
        unfinished = index / DRAFT_NAME  # the node deletes this directory when it starts
        unfinished.mkdir(0o700)
        for _ in range(number):
            file_name, size_bytes = link.receive_header()
            link.receive_content(unfinished / file_name, size_bytes, transfer.advance)
        unfinished.rename(index / name)
        splits += 1
    link.receive_content(draft, number, _Transfer("receiving the log", number, progress).advance)
    link.send_header("received", number)
    return splits


def _verify_and_install(
    config_file: Path, draft: Path, *, all_signatures: bool, progress: ReportProgress, warn: Callable[[str], None]
) -> VerificationReport:
    config = peer_config(config_file)  # keys may have been added during the transfer
    plan = plan_join(config_file, draft, gather_evidence(config, (), ()), patient=True)
    report = install(
        draft,
        cluster=config.cluster,
        node=config.node,
        new_log=None,
        keyring=keyring_of(config),
        evidence=plan.evidence,
        newer_orders=plan.orders,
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
