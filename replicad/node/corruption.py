"""The known damage on this node's disk.

Readers and the scrub report it here. The scrub repairs it, and then clears it.

The *scrub* is the regular check of all stored records. The *tree* is the stored Merkle tree, which can be computed
again from the records.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

from replicad.errors import CorruptionError, DerivedDataCorruptionError, IdIndexCorruptionError, PromiseLostError
from replicad.process.logger import Logger

_NO_OFFSET = -1  # damage outside of any record
_IN_IDS = -2  # damage in the index of ids
_IN_STATE = -3  # damage in the stored promise and sizes
_SCRUBS_FOR_DERIVED = 2  # one scrub repairs the tree or an index; the next one finds no fault, and clears the damage


class KnownCorruption:
    """Tracks damage until it is repaired, and logs it once. ``noticed`` is set whenever new damage is found."""

    def __init__(self, *, log: Logger, changed: Callable[[], None]) -> None:
        """``changed`` is called when ``text`` changes."""
        self._log = log
        self._changed = changed
        self._faults: dict[int, str] = {}  # the description of each fault, by offset
        self.noticed = asyncio.Event()
        self.scrubs_needed = 0  # how many scrubs must run now, without waiting for their interval

    @property
    def offsets(self) -> list[int]:
        """Return the offsets of the damaged records, as far as they are known."""
        return sorted(offset for offset in self._faults if offset >= 0)

    @property
    def in_ids(self) -> bool:
        """Return whether the index of ids is damaged."""
        return _IN_IDS in self._faults

    @property
    def in_state(self) -> bool:
        """Return whether the stored promise and sizes are damaged."""
        return _IN_STATE in self._faults

    @property
    def is_repairable(self) -> bool:
        """Return whether there is damage whose repair needs no scrub."""
        return self.in_state or self.in_ids or bool(self.offsets)

    @property
    def text(self) -> str:
        """Return a description for operators; "" if there is no damage."""
        if not self._faults:
            return ""
        first_offset = min(self._faults)
        text = "damaged on disk"
        if first_offset >= 0:
            text += f" at offset {first_offset}"
        text += f": {self._faults[first_offset]}"
        if len(self._faults) > 1:
            text += f", and {len(self._faults) - 1} more"
        return text

    def found(self, fault: CorruptionError) -> None:
        """Record damage that a read has found. Known damage is ignored."""
        offset = _NO_OFFSET if fault.offset is None else fault.offset
        if isinstance(fault, IdIndexCorruptionError):
            offset = _IN_IDS
        if isinstance(fault, PromiseLostError):  # its remedy is for a node that cannot start
            offset = _IN_STATE
            fault = CorruptionError("the stored promise of this node is damaged")
        if offset in self._faults:
            return
        self._faults[offset] = str(fault)
        remedy = "the node replaces it with another node's copy if there is one"
        if isinstance(fault, DerivedDataCorruptionError):
            self.scrubs_needed = _SCRUBS_FOR_DERIVED
        if fault.offset is None:
            remedy = "if the scrub cannot repair it, stop the node and run `replicad-cli rebuild`"
        text = f"{fault}; the node does not serve these records; {remedy}"
        if offset == _IN_IDS:
            text = f"{fault}; posts and look-ups of its ids fail until the node has rebuilt it from its records"
        if offset == _IN_STATE:
            text = f"{fault}; reads fail until the node has written it again from its memory"
        self._log.error("damaged", text, offset=fault.offset)
        self.noticed.set()
        self._changed()

    def clear_state(self) -> None:
        """Clear the damage in the stored promise and sizes, after their repair."""
        self.clear(_IN_STATE, _IN_STATE + 1)

    def clear_ids(self) -> None:
        """Clear the damage in the index of ids, after its repair."""
        self.clear(_IN_IDS, _IN_IDS + 1)

    def clear(self, start: int = _NO_OFFSET, end: float = inf) -> None:
        """Clear the damage at offsets ``start`` to ``end - 1``, or all that a clean scrub disproves."""
        remaining = {offset: text for offset, text in self._faults.items() if not start <= offset < end}
        if remaining != self._faults:
            self._faults = remaining
            self._changed()
