"""The archiver's state, which it keeps in the log itself.

Each commit of a consumer is a *position record* in the log. Those of the archiver carry a note on one file (notes.py),
so an archiver that starts learns from them which files must exist.

The *ledger* collects the notes that the log has on the archive's files. A note is *binding* if the archive must still
have its file. The *begin* is the oldest offset that retention has kept. With a *release*, the archiver states that it
has just found expired records intact in the archive, so the nodes may drop them. TARGET is the archive's directory or
bucket.
"""

from __future__ import annotations

from replicad.archive.layout import directory_of
from replicad.archive.manifest import Ledger, ManifestEntry
from replicad.client import Client, Consumer, archiving
from replicad.log.position import CONSUMER_HEADER, POSITION_PREFIX, parse_position


class ArchivePosition:
    """The archiver's consumer, with the notes of all its position records that the nodes still keep."""

    consumer: Consumer  # as of the last refresh or commit; call refresh() first

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self._name = name
        self._read_size = 0  # the ledger has the position records below it
        self.origin = ""  # the name of the log in checkpoints; a restore changes it
        self.ledger = Ledger()

    @property
    def directory(self) -> str:
        """The name of the log's directory in TARGET."""
        return directory_of(self.origin)

    def refresh(self) -> Consumer:
        """Read the consumer and its new notes from the cluster, and return the consumer."""
        # The consumer is read first. If the log is restored between the two calls, its version is then out of date, and
        # each commit fails.
        self.consumer = self._client.consumer(self._name)
        origin = self._client.checkpoint().origin
        if origin != self.origin:
            self.origin = origin
            self.ledger = Ledger()
            self._read_size = 0
        self._read_notes()
        self.ledger.forget_below(self.consumer.begin)
        return self.consumer

    def commit(
        self, position: int, note: ManifestEntry | None, *, released: int | None = None, fault: str = ""
    ) -> None:
        """Write a position record.

        Args:
            position: The offset up to which the log is archived.
            note: The file that ends there, if one is known.
            released: Retention may drop the records below this offset; None to make no new release.
            fault: A break in the archive, for the cluster's status; "" clears an earlier one.

        Raises:
            IdConflict: Somebody else has changed the consumer.
        """
        text = note.encode() if note else ""
        self.consumer = archiving.commit_archive(
            self._client, self.consumer, position, note=text, released=released, fault=fault
        )
        self._read_notes()

    def _read_notes(self) -> None:
        """Add the position records that were committed since the last call to the ledger."""
        size = self.consumer.commit_size
        start = max(self._read_size, self.consumer.begin)
        if start >= size:
            return
        # min_offset keeps a node that lags from answering without the newest notes.
        for record in self._client.list(
            start, before_offset=size, min_offset=size - 1, headers={CONSUMER_HEADER: self._name}, include_system=True
        ):
            if record.id.startswith(POSITION_PREFIX):
                self.ledger.add(record.offset, parse_position(record.id, record.payload))
            self._read_size = record.offset + 1
        self._read_size = size
