"""Rehearse a restore in a scratch directory. A drill opens no connection to the cluster and writes nowhere else."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from replicad.config.model import Config
from replicad.errors import StorageError
from replicad.files import scratch_root
from replicad.log.erasure import Order
from replicad.log.keyring import Keyring, NoKeyring
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.log.public_key import parse_vkey
from replicad.process.termination import unwinding_on_termination
from replicad.progress import ReportProgress
from replicad.security.keyring import keys_by_node, node_key
from replicad.storage.bootstrap import new_log_id
from replicad.storage.draft import check_free_space
from replicad.storage.restore import NewLog, check_source, last_time_ms, restore
from replicad.storage.trust_anchors import TrustAnchors
from replicad.storage.verify import VerificationReport

_NODE = "drill"
_REMEDY = "set TMPDIR to a writable directory with enough space"


class Drill:
    """One rehearsal. Create it with :func:`drilling`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._data_dir = directory / "data"
        self._started_at = time.monotonic()

    @property
    def elapsed_s(self) -> float:
        return time.monotonic() - self._started_at

    def restore(
        self,
        backup: Path,
        *,
        cluster: str,
        keyring: Keyring,
        trust_anchors: TrustAnchors,
        newer_orders: Sequence[Order],
        unproved: bool,
        all_signatures: bool,
        progress: ReportProgress,
        warn: Callable[[str], None],
    ) -> VerificationReport:
        """Verify and restore the backup. See :func:`replicad.storage.restore.restore`."""
        check_source(backup, cluster)
        check_free_space(backup, self.directory, remedy=_REMEDY)
        return restore(
            backup,
            self._data_dir,
            cluster=cluster,
            node=_NODE,
            new_log=NewLog(new_log_id(), leads=False),
            keyring=keyring,
            trust_anchors=trust_anchors,
            newer_orders=newer_orders,
            unproved=unproved,
            all_signatures=all_signatures,
            progress=progress,
            warn=warn,
        )

    def newest_ms(self, report: VerificationReport) -> int | None:
        """Return the time of the restored log's last record, if it has one."""
        return last_time_ms(self._data_dir, cluster=report.cluster, node=_NODE) if report.batches else None


def drill_keyring(
    cluster: str, config: Config | None, *, node_keys: Sequence[str], erasure_keys: Sequence[str]
) -> Keyring:
    """Return the config's keys together with these. Without any node keys, only checkpoints verify the records."""
    keys = keys_by_node(config) if config else {}
    for line in node_keys:
        keys.setdefault(parse_vkey(line).name, []).append(node_key(line))
    if config:
        erasure_keys = [*erasure_keys, *config.erasure_keys]
    keyring = Keyring(keys) if keys else NoKeyring()
    return keyring.with_order_book(OrderBook(ErasureKeys(cluster, erasure_keys)))


@contextmanager
def drilling() -> Iterator[Drill]:
    """Yield a drill with a private directory, which is deleted even on SIGTERM. Raises StorageError."""
    with unwinding_on_termination():
        try:
            scratch = tempfile.TemporaryDirectory(prefix="replicad-drill-", dir=scratch_root())
        except OSError as exc:
            raise StorageError(f"cannot create a directory in {scratch_root()}: {exc.strerror}; {_REMEDY}") from exc
        with scratch as directory:
            yield Drill(Path(directory))
