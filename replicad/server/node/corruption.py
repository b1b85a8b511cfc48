"""Track known corruption on this node's disk.

Readers and the scrub report corruption here, and the scrub clears each entry after repairing it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

from replicad.errors import CorruptionError, DerivedDataCorruptionError, IdIndexCorruptionError, PromiseLostError
from replicad.process.logger import Logger

_NO_OFFSET = -1  # corruption outside any record
_IN_IDS = -2  # corruption in the ID index
_IN_STATE = -3  # corruption in the stored promise and sizes
_SCRUBS_FOR_DERIVED = 2  # one scrub to repair the Merkle tree or an index, and a clean one to clear the entry


class KnownCorruption:
    """Tracks corruption until it is repaired, logging each fault once. Sets ``noticed`` on every new fault."""

    def __init__(self, *, log: Logger, changed: Callable[[], None]) -> None:
        """Start with no known corruption. ``changed`` is called whenever :attr:`text` changes."""
        self._log = log
        self._changed = changed
        self._faults: dict[int, str] = {}  # the description of each fault, by offset
        self.noticed = asyncio.Event()
        self.scrubs_needed = 0  # number of scrubs to run immediately, regardless of the interval

    @property
    def offsets(self) -> list[int]:
        """Return the offsets of the records known to be corrupt."""
        return sorted(offset for offset in self._faults if offset >= 0)

    @property
    def in_ids(self) -> bool:
        """Return whether the ID index is corrupt."""
        return _IN_IDS in self._faults

    @property
    def in_state(self) -> bool:
        """Return whether the stored promise and sizes are corrupt."""
        return _IN_STATE in self._faults

    @property
    def is_repairable(self) -> bool:
        """Return whether any known corruption can be repaired without a scrub."""
        return self.in_state or self.in_ids or bool(self.offsets)

    @property
    def text(self) -> str:
        """Return a description for operators, or "" if no corruption is known."""
        if not self._faults:
            return ""
        first_offset = min(self._faults)
        text = "corruption on disk"
        if first_offset >= 0:
            text += f" at offset {first_offset}"
        text += f": {self._faults[first_offset]}"
        if len(self._faults) > 1:
            text += f", and {len(self._faults) - 1} more"
        return text

    def found(self, fault: CorruptionError) -> None:
        """Record corruption detected by a read, unless it is already known."""
        offset = _NO_OFFSET if fault.offset is None else fault.offset
        if isinstance(fault, IdIndexCorruptionError):
            offset = _IN_IDS
        if isinstance(fault, PromiseLostError):  # its remedy applies only to a node that cannot start
            offset = _IN_STATE
            fault = CorruptionError("this node's stored promise is corrupt")
        if offset in self._faults:
            return
        self._faults[offset] = str(fault)
        remedy = "they will be repaired from another node if a copy is available"
        if isinstance(fault, DerivedDataCorruptionError):
            self.scrubs_needed = _SCRUBS_FOR_DERIVED
        if fault.offset is None:
            remedy = "if the scrub cannot repair it, stop the node and run `replicad-cli rebuild`"
        text = f"{fault}; the affected records are not served; {remedy}"
        if offset == _IN_IDS:
            text = f"{fault}; posts and lookups of the affected IDs will fail until the node has rebuilt the index"
        if offset == _IN_STATE:
            text = f"{fault}; reads will fail until the node has rewritten it from memory"
        self._log.error("damaged", text, offset=fault.offset)
        self.noticed.set()
        self._changed()

    def recheck(self) -> None:
        """Forget the corrupt records, and schedule a scrub that reports those that are still corrupt."""
        if self.offsets:
            self.clear(0)
            self.scrubs_needed = max(1, self.scrubs_needed)
            self.noticed.set()

    def clear_state(self) -> None:
        """Mark the stored promise and sizes as repaired."""
        self.clear(_IN_STATE, _IN_STATE + 1)

    def clear_ids(self) -> None:
        """Mark the ID index as repaired."""
        self.clear(_IN_IDS, _IN_IDS + 1)

    def clear(self, start: int = _NO_OFFSET, end: float = inf) -> None:
        """Mark offsets ``start`` to ``end - 1`` as repaired.

        If called without arguments, mark all corruption of the kinds that a scrub checks for as repaired.
        """
        remaining = {offset: text for offset, text in self._faults.items() if not start <= offset < end}
        if remaining != self._faults:
            self._faults = remaining
            self._changed()
