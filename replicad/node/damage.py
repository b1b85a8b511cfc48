"""The known damage on this node's disk."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

from replicad.errors import DamagedError, TreeDamagedError
from replicad.process.logger import Logger

_NO_OFFSET = -1  # damage outside of any record


class Damage:
    """Tracks damage until it is repaired, and logs it once. ``noticed`` is set whenever new damage is found."""

    def __init__(self, *, log: Logger, changed: Callable[[], None]) -> None:
        """``changed`` is called when ``text`` changes."""
        self._log, self._changed = log, changed
        self._found: dict[int, str] = {}
        self.noticed = asyncio.Event()
        self.scrubs_needed = 0  # at once, for a damaged tree: one repairs it, and the next one clears the damage

    @property
    def offsets(self) -> list[int]:
        """Return the offsets of the damaged records, as far as they are known."""
        return sorted(offset for offset in self._found if offset != _NO_OFFSET)

    @property
    def text(self) -> str:
        """Return a description for operators; "" if there is no damage."""
        if not self._found:
            return ""
        first = min(self._found)
        others = f", and {len(self._found) - 1} more" if len(self._found) > 1 else ""
        at = f" at offset {first}" if first != _NO_OFFSET else ""
        return f"damaged on disk{at}: {self._found[first]}{others}"

    def found(self, fault: DamagedError) -> None:
        """Record damage that a read has found. Known damage is ignored."""
        offset = _NO_OFFSET if fault.offset is None else fault.offset
        if offset in self._found:
            return
        self._found[offset] = str(fault)
        remedy = "the node replaces it with another node's copy if there is one"
        if isinstance(fault, TreeDamagedError):
            self.scrubs_needed = 2
        if fault.offset is None:
            remedy = "if the scrub cannot repair it, stop the node and run `replicad-cli rebuild`"
        text = f"{fault}; the node does not serve these records; {remedy}"
        self._log.error("damaged", text, offset=fault.offset)
        self.noticed.set()
        self._changed()

    def clear(self, start: int = _NO_OFFSET, end: float = inf) -> None:
        """Clear the damage at offsets ``start`` to ``end - 1``, or all of it, after a repair or a clean scrub."""
        left = {offset: text for offset, text in self._found.items() if not start <= offset < end}
        if left != self._found:
            self._found = left
            self._changed()
