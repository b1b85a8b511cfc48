"""Deterministic message IDs for input lines, so that posting the same input again does not create duplicates.

:class:`LineIds` derives each ID from the line number (starting at 1), whereas :class:`TextIds` derives it from the
line's content.

Because these IDs are predictable, another writer may use one first for a different message. Such an ID is said to be
*taken*.
"""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from hashlib import sha256

from replicad.client.ids import PROCESS_IDS
from replicad.client.post.messages import headers_bytes
from replicad.errors import Applied, Erased, IdConflict
from replicad.log.streams import id_in_stream

_COUNTER_DIGITS = 12  # the last group of a UUID
_COUNTER_MASK = 16**_COUNTER_DIGITS - 1
ID_DIGITS = 32  # hex digits of SHA-256; 128 bits make collisions practically impossible


class LineIds:
    """Assigns sequential UUIDs to input lines. To resume after a failure, repost the input with the same first ID."""

    def __init__(self, first_id: str | None, *, stream: str = "") -> None:
        """Start the sequence at ``first_id`` (default: a new UUID). Raises ValueError if ``first_id`` is not a UUID."""
        first_uuid = PROCESS_IDS.one() if first_id is None else str(uuid.UUID(first_id.removeprefix(f"{stream}:")))
        self.first = id_in_stream(first_uuid, stream=stream)  # the prefix prevents resuming in a different stream
        self._prefix = self.first[:-_COUNTER_DIGITS]
        self._first_counter = int(self.first[-_COUNTER_DIGITS:], 16)
        self.may_resume = first_id is not None  # an earlier run may have used the same IDs

    def is_taken(self, conflict: IdConflict | Erased, *, after_new_lines: bool) -> bool:
        """Return whether an ID conflict was caused by another writer.

        The other possible cause is an earlier run of the command with the same first ID but different input.
        ``after_new_lines`` rules this out: it means that a preceding line was new to the log, so no earlier run reached
        the conflicting line.
        """
        del conflict
        return after_new_lines or not self.may_resume

    def of(self, line: int) -> str:
        """Return the ID for line number ``line``. The counter wraps around."""
        counter = (self._first_counter + line - 1) & _COUNTER_MASK
        return f"{self._prefix}{counter:012x}"

    def of_lines(self, line: int, payloads: Sequence[bytes]) -> list[str]:
        """Return the IDs for consecutive lines, starting at line number ``line``."""
        return [self.of(number) for number in range(line, line + len(payloads))]


class TextIds:
    """Derives each ID from a hash of the line and headers, so that posting can resume at any line after a restart.

    The IDs start with "0-" so that they sort before every UUIDv7. This matters because a node can skip the on-disk
    duplicate check only if a new ID is greater than all existing IDs. If a hashed ID sorted after the UUIDs, it would
    defeat this optimization for every client.
    """

    may_resume = True

    def __init__(self, headers: Mapping[str, str]) -> None:
        encoded = headers_bytes(headers)
        # The length prefix makes the boundary between headers and text unambiguous.
        self._headers_hash = sha256(len(encoded).to_bytes(8) + encoded)

    def is_taken(self, conflict: IdConflict | Erased, *, after_new_lines: bool) -> bool:
        """Return whether the conflict proves that another writer has used the ID for a different message.

        Returns False if the messages cannot be compared because the stored one is encrypted with an unknown key.
        """
        del after_new_lines
        return isinstance(conflict, Erased) or conflict.applied is Applied.NO

    def of_lines(self, line: int, payloads: Sequence[bytes]) -> list[str]:
        """Return the IDs for these lines. The line number is ignored."""
        del line
        ids = []
        for payload in payloads:
            digest = self._headers_hash.copy()
            digest.update(payload)
            ids.append(f"0-{digest.hexdigest()[:ID_DIGITS]}")
        return ids
