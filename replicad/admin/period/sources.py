"""Verify a period of a cluster's log, a backup or a data directory. See :class:`~.reading.Source`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from replicad.admin.period.options import PeriodOptions
from replicad.admin.period.reading import verify_period
from replicad.admin.period.result import PeriodReport
from replicad.admin.period.summary import Reader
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
from replicad.log.tree import Tree, tree_from_edge
from replicad.progress import ReportProgress


def check_cluster(client: Client, options: PeriodOptions, progress: ReportProgress) -> PeriodReport:
    """Raises VerificationError, CommandRejected or ServiceError."""
    try:
        return verify_period(ClusterSource(client), options, progress)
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
        raise VerificationError("record", f"no node sent intact records before offset {exc.offset}") from exc


def check_copy(path: Path, options: PeriodOptions, progress: ReportProgress) -> PeriodReport:
    """Read a backup or a stopped node's data directory. Raises VerificationError or DataDirectoryError."""
    from replicad.storage.excerpts import open_excerpts  # noqa: PLC0415 - needs the server extra

    if any(path.glob("log=*")):
        remedy = f"run `replicad-archive verify {path}` with the same options"
        raise CommandRejected(f"{path} is an archive", exit_code=ExitCode.USAGE, remedy=remedy)
    with open_excerpts(path) as source:
        return verify_period(source, options, progress)


class ClusterSource:
    """The records that a cluster has committed so far."""

    def __init__(self, client: Client) -> None:
        self._client = client
        checkpoint = client.checkpoint()
        self.cluster = cluster_of(checkpoint.origin)
        self.commit_size = checkpoint.size
        try:
            stored_blocks(client, 0)
            begin = 0
        except OffsetExpired as exc:
            begin = exc.offset or 0
        self.offsets = range(begin, checkpoint.size)

    def offsets_during(self, times: range) -> range:
        offsets = stored_blocks(self._client, self.offsets.start, times=times).during
        return self.offsets if offsets is None else offsets

    def tree_before(self, offset: int) -> Tree:
        stored = stored_blocks(self._client, offset, with_edge=True)
        try:
            return tree_from_edge(stored.blocks[0].first_offset, stored.edge)
        except ValueError as exc:
            raise PeerError("malformed", str(exc)) from exc

    def readers(self, start: int) -> Iterator[Reader]:
        while start < self.offsets.stop:
            stored = stored_blocks(self._client, start)
            stop = min(stored.blocks[-1].end, self.offsets.stop)
            yield partial(_decode, stored.blocks, range(start, stop))
            start = stop

    def orders(self) -> Sequence[Order]:
        return run_with_nodes(self._client, partial(fetch_orders, known_digest="")).orders


def _decode(blocks: Sequence[EncodedBlock], offsets: range) -> Iterator[tuple[Block, Records]]:
    """No signed root is checked, because the tokens cover every record that the result depends on."""
    block = join_blocks([block.decode() for block in blocks]).cut(offsets.start, offsets.stop)
    yield block, block.records()
