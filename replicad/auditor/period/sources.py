"""Verify a period of a cluster's log, a backup or a data directory. See :class:`~.reading.Source`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from replicad.auditor.period.options import PeriodOptions
from replicad.auditor.period.reading import verify_period
from replicad.auditor.period.result import PeriodReport
from replicad.auditor.period.summary import Reader
from replicad.client import Client
from replicad.client.archiving import stored_blocks
from replicad.client.orders import fetch_orders
from replicad.client.sync import run_with_nodes
from replicad.errors import (
    CommandRejected,
    ExitCode,
    Forbidden,
    OffsetExpired,
    PeerError,
    Unavailable,
    VerificationError,
)
from replicad.log.block import Block, EncodedBlock, join_blocks
from replicad.log.checkpoint import cluster_of
from replicad.log.erasure import Order
from replicad.log.record import Records
from replicad.log.tree import tree_from_edge
from replicad.progress import ReportProgress


def check_cluster(client: Client, options: PeriodOptions, progress: ReportProgress) -> PeriodReport:
    """Raises VerificationError, CommandRejected or ServiceError."""
    try:
        return _check_retained(client, options, progress)
    except PeerError as exc:
        raise VerificationError("record", f"a node sent invalid records: {exc}") from exc
    except Forbidden as exc:
        remedy = "use a token with the reader role that is not limited to streams"
        raise CommandRejected("the token cannot read all records", exit_code=ExitCode.DENIED, remedy=remedy) from exc
    except Unavailable as exc:
        if exc.offset is None:
            raise
        raise VerificationError("record", f"no node sent intact records before offset {exc.offset}") from exc


def _check_retained(client: Client, options: PeriodOptions, progress: ReportProgress) -> PeriodReport:
    """Read from the start offset, and start over from the new one whenever retention overtakes the read."""
    begin = 0
    while True:
        try:
            return verify_period(ClusterSource(client, begin), options, progress)
        except OffsetExpired as exc:
            if exc.offset is None or exc.offset <= begin:
                raise PeerError("gap", f"it reports deleted records, but no start offset above {begin}") from exc
            begin = exc.offset


def check_copy(path: Path, options: PeriodOptions, progress: ReportProgress) -> PeriodReport:
    """Read a backup or a stopped node's data directory. Raises VerificationError or DataDirectoryError."""
    from replicad.storage.audited_copy import open_copy  # noqa: PLC0415 - needs the server extra

    if any(path.glob("log=*")):
        remedy = f"run `replicad-archive verify {path}` with the same options"
        raise CommandRejected(f"{path} is an archive", exit_code=ExitCode.USAGE, remedy=remedy)
    with open_copy(path) as source:
        return verify_period(source, options, progress)


class ClusterSource:
    """The records from offset ``begin`` that a cluster has committed so far."""

    def __init__(self, client: Client, begin: int) -> None:
        self._client = client
        checkpoint = client.checkpoint()
        self.cluster = cluster_of(checkpoint.origin)
        self.size = checkpoint.size
        self.commit_size = checkpoint.size
        try:
            self.tree = tree_from_edge(begin, stored_blocks(client, begin, with_edge=True).edge)
        except ValueError as exc:
            raise PeerError("malformed", str(exc)) from exc

    def readers(self) -> Iterator[Reader]:
        start = self.tree.size
        while start < self.size:
            blocks = stored_blocks(self._client, start).blocks
            stop = min(blocks[-1].end, self.size)
            yield partial(_decode, blocks, range(start, stop))
            start = stop

    def orders(self) -> Sequence[Order]:
        return run_with_nodes(self._client, partial(fetch_orders, known_digest="")).orders


def _decode(blocks: Sequence[EncodedBlock], offsets: range) -> Iterator[tuple[Block, Records]]:
    """No signed root is checked, because the tokens cover every record that the result depends on."""
    block = join_blocks([block.decode() for block in blocks]).cut(offsets.start, offsets.stop)
    yield block, block.records()
