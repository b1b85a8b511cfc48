"""The archiver's state, which is stored in the log itself.

The archiver stores manifest entries (manifest.py) in its position records. On startup, it replays these records to
determine which archive files must exist.
"""

from __future__ import annotations

from replicad.archive.layout import directory_of
from replicad.archive.manifest import Ledger, ManifestEntry, Rewrite
from replicad.client import Client, Consumer, archiving
from replicad.log.position import CONSUMER_HEADER, POSITION_PREFIX, parse_position


class ArchivePosition:
    """The archiver's consumer state, plus the manifest entries from the position records that are still in the log."""

    consumer: Consumer  # as of the last refresh or commit; call refresh() first

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self._name = name
        self._read_size = 0  # position records below this offset have been added to the ledger
        self.origin = ""  # changes when the log is restored
        self.ledger = Ledger()

    @property
    def directory(self) -> str:
        """The name of the log's directory in TARGET."""
        return directory_of(self.origin)

    def refresh(self) -> Consumer:
        """Fetch the consumer and any new manifest entries from the cluster, and return the consumer."""
        # Read the consumer first. If the log is restored between the two requests, the consumer version is stale and
        # every commit fails.
        self.consumer = self._client.consumer(self._name)
        origin = self._client.checkpoint().origin
        if origin != self.origin:
            self.origin = origin
            self.ledger = Ledger()
            self._read_size = 0
        self._read_entries()
        self.ledger.forget_below(self.consumer.begin)
        return self.consumer

    def commit(
        self,
        position: int,
        entry: ManifestEntry | Rewrite | None,
        *,
        released: int | None = None,
        fault: str = "",
        erasures_finished: int | None = None,
    ) -> None:
        """Write a position record.

        Args:
            position: The offset up to which the log is archived.
            entry: The manifest entry for the file that ends there, if known, or a rewrite to declare.
            released: Approves the deletion of records below this offset. None grants no new approval.
            fault: A description of a break in the archive, shown in the cluster status. "" clears it.
            erasures_finished: The number of finished erasure orders. None keeps the previous number.

        Raises:
            IdConflict: The consumer was modified concurrently.
        """
        text = entry.encode() if entry else ""
        self.consumer = archiving.commit_archive(
            self._client,
            self.consumer,
            position,
            note=text,
            released=released,
            fault=fault,
            erasures_finished=erasures_finished,
        )
        self._read_entries()

    def _read_entries(self) -> None:
        """Update the ledger with the position records committed since the last call."""
        size = self.consumer.commit_size
        start = max(self._read_size, self.consumer.begin)
        if start >= size:
            return
        # min_offset prevents a lagging node from responding without the newest entries.
        for record in self._client.list(
            start, before_offset=size, min_offset=size - 1, headers={CONSUMER_HEADER: self._name}, include_system=True
        ):
            if record.id.startswith(POSITION_PREFIX):
                self.ledger.add(record.offset, parse_position(record.id, record.payload))
            self._read_size = record.offset + 1
        self._read_size = size
