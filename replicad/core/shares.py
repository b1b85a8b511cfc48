"""The rule by which callers share whatever is limited, so that no caller can take all of it.

A caller may take more while it holds less than three quarters of what the other callers leave. One caller thus leaves a
quarter, two leave a sixteenth, and no number of callers needs to be known (Choudhury and Hahne, "Dynamic queue length
thresholds for shared-memory packet switches", 1998).
"""

from __future__ import annotations

SHARE = 0.75


class Shares:
    """How much of one resource each caller holds."""

    __slots__ = ("_held", "total")

    def __init__(self) -> None:
        self._held: dict[str, int] = {}
        self.total = 0

    def of(self, caller: str) -> int:
        return self._held.get(caller, 0)

    def has_room(self, caller: str, limit: int) -> bool:
        """Return whether the caller may take more, if all callers together may hold ``limit``."""
        held = self._held.get(caller, 0)
        held_by_others = self.total - held
        return held < SHARE * (limit - held_by_others)

    def take(self, caller: str, amount: int = 1) -> None:
        """Count an amount for the caller. This checks no limit; :meth:`has_room` does."""
        self.total += amount
        held = self._held.get(caller, 0) + amount
        if held:
            self._held[caller] = held
        else:
            self._held.pop(caller, None)  # callers that have left must not accumulate

    def give(self, caller: str, amount: int = 1) -> None:
        """Give back what the caller has taken."""
        self.take(caller, -amount)
