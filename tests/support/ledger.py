"""Track the responses that clients receive during a test, and check the final logs against them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from replicad.errors import Applied, ServiceError, WriteConcernTimeout
from replicad.wire.records import Record


@dataclass
class Ledger:
    """The outcomes reported to clients.

    Every posted ID is in exactly one of ``offsets``, ``unknown`` and ``rejected``. Only an unknown outcome can be
    superseded by a later one.
    """

    offsets: dict[str, int] = field(default_factory=dict)  # by ID, for posts reported to be in the log
    unknown: set[str] = field(default_factory=set)
    rejected: set[str] = field(default_factory=set)  # IDs reported as definitely not applied
    seen: dict[int, str] = field(default_factory=dict)  # IDs read as committed, by offset
    commit_sizes: dict[str, int] = field(default_factory=dict)  # the highest that each node has reported

    def acknowledged(self, message_id: str, offset: int) -> None:
        first_offset = self.offsets.setdefault(message_id, offset)
        assert first_offset == offset, f"{message_id} was acknowledged at two offsets"
        assert message_id not in self.rejected, f"{message_id} was rejected but is stored at offset {offset}"
        self.unknown.discard(message_id)

    def failed(self, message_id: str, error: ServiceError | None) -> None:
        """Record a failed post. ``error`` is None if the failure was not a ServiceError."""
        if isinstance(error, WriteConcernTimeout):
            assert error.offset is not None
            self.acknowledged(message_id, error.offset)
        elif error is not None and error.applied is Applied.NO:
            # The error covers only this attempt. An earlier attempt whose response was lost may have been applied.
            if message_id not in self.unknown and message_id not in self.offsets:
                self.rejected.add(message_id)
        elif message_id not in self.offsets:
            self.unknown.add(message_id)

    def read(self, node: str, commit_size: int, records: Sequence[Record]) -> None:
        """Record the result of a read at the ``committed`` level."""
        previous = self.commit_sizes.get(node, 0)
        assert commit_size >= previous, f"the commit size of {node} fell from {previous} to {commit_size}"
        self.commit_sizes[node] = commit_size
        for record in records:
            first_id = self.seen.setdefault(record.offset, record.id)
            assert first_id == record.id, f"the committed record at offset {record.offset} changed"

    def check(self, logs: Mapping[str, Sequence[Record]]) -> None:
        """Assert that every node's final log is consistent with the recorded outcomes."""
        for node, records in logs.items():
            assert [record.offset for record in records] == list(range(len(records))), f"{node} has gaps"
            offsets = {record.id: record.offset for record in records}
            assert len(offsets) == len(records), f"{node} stores duplicate IDs"

            lost = [
                (message_id, offset, offsets.get(message_id))
                for message_id, offset in self.offsets.items()
                if offsets.get(message_id) != offset
            ]
            assert not lost, f"{node} lost or moved acknowledged records (ID, expected, actual): {lost[:5]}"

            wrongly_applied = [message_id for message_id in self.rejected if message_id in offsets]
            assert not wrongly_applied, f"{node} stores records reported as not applied: {wrongly_applied[:5]}"

            client_ids = {message_id for message_id in offsets if not message_id.startswith("replicad:")}
            unexpected = client_ids - self.offsets.keys() - self.unknown
            assert not unexpected, f"{node} stores records that were never posted: {sorted(unexpected)[:5]}"

            missing = [
                offset
                for offset, message_id in self.seen.items()
                if offset >= len(records) or records[offset].id != message_id
            ]
            assert not missing, f"{node} is missing records that were read as committed, at offsets {missing[:5]}"
