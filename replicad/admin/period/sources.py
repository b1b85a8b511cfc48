"""Feed a cluster's log, a backup or a data directory to a :class:`PeriodCheck`."""

from __future__ import annotations

from pathlib import Path

from replicad.admin.period.check import PeriodCheck, PeriodReport
from replicad.client import Client
from replicad.client.archiving import stored_batches
from replicad.errors import (
    CommandRejected,
    CorruptionError,
    ExitCode,
    Forbidden,
    OffsetExpired,
    PeerError,
    Unavailable,
    VerificationError,
)
from replicad.log.body import decode_records
from replicad.log.check import check_erased, check_records
from replicad.log.checkpoint import cluster_of
from replicad.log.keyring import NoKeyring
from replicad.log.range_check import CheckedRange
from replicad.log.tree import Tree, tree_from_edge
from replicad.progress import Progress, ReportProgress

# A record may be erased while we read, by an order that follows the size that we saw at the start. Each round therefore
# reads what the cluster has committed during the previous one.
_ROUNDS = 3


def check_cluster(client: Client, check: PeriodCheck, progress: ReportProgress) -> PeriodReport:
    """Read all retained records from a cluster. Raises VerificationError or ServiceError."""
    try:
        origin = client.checkpoint().origin
        check.start(cluster_of(origin), _tree_at_start(client))
        begin = check.size
        for _ in range(_ROUNDS):
            size = client.checkpoint().size
            while check.size < size:
                _add_next_batches(client, check)
                progress(Progress("verifying", min(size, check.size) - begin, size - begin))
    except PeerError as exc:
        raise VerificationError("record", f"a node sent invalid records: {exc}") from exc
    except OffsetExpired as exc:
        text = "retention deleted records before they were read"
        raise CommandRejected(text, exit_code=ExitCode.TRY_AGAIN, remedy="try again, or verify a backup") from exc
    except Forbidden as exc:
        remedy = "use a token with the reader role that is not limited to streams"
        raise CommandRejected("the token cannot read all records", exit_code=ExitCode.DENIED, remedy=remedy) from exc
    except Unavailable as exc:
        if exc.offset is None:
            raise
        raise VerificationError("record", f"no node sent intact records after offset {check.size}") from exc
    return check.finish()


def _tree_at_start(client: Client) -> Tree:
    try:
        first = stored_batches(client, 0, with_edge=True)
    except OffsetExpired as exc:
        first = stored_batches(client, exc.offset or 0, with_edge=True)
    try:
        return tree_from_edge(first.batches[0].first_offset, first.edge)
    except ValueError as exc:
        raise PeerError("malformed", str(exc)) from exc


def _add_next_batches(client: Client, check: PeriodCheck) -> None:
    """Add one response. As in the range check, roots are not computed per batch, because the tokens cover them all."""
    keyring = NoKeyring().accepting_erased()
    for batch in stored_batches(client, check.size).batches:
        if batch.first_offset != check.size:
            raise PeerError("gap", f"a batch starts at offset {batch.first_offset} instead of {check.size}")
        records = decode_records(batch.body)
        ids = check_records(batch, records)
        check_erased(records, keyring)
        check.add([batch], records, ids)


def check_copy(path: Path, check: PeriodCheck, progress: ReportProgress) -> PeriodReport:
    """Read a backup or a stopped node's data directory. Raises VerificationError or DataDirectoryError."""
    from replicad.storage.verify import stored_claims, verify_directory  # noqa: PLC0415 - needs the server extra

    if any(path.glob("log=*")):
        remedy = f"run `replicad-archive verify {path}` with the same options"
        raise CommandRejected(f"{path} is an archive", exit_code=ExitCode.USAGE, remedy=remedy)

    def visit(checked: CheckedRange) -> None:
        if not check.size:
            check.start(cluster, checked.before, commit_size=commit_size)
        check.add(checked.heads, checked.records, checked.ids)

    try:
        cluster, commit_size, orders = stored_claims(path)
        copy = verify_directory(path, cluster=cluster, keyring=NoKeyring(), progress=progress, visit=visit)
    except CorruptionError as exc:
        raise VerificationError("record", f"{path} is corrupt or incomplete: {exc}") from exc
    # A copy can store an order whose erasure record it lacks. Without keys, neither is more credible than the other.
    if copy.fault and copy.fault.check != "erasure":
        raise VerificationError(copy.fault.check or "record", f"{path}: {copy.fault.reason}")
    return check.finish(orders)
