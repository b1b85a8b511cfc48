"""Share a limited resource so that no single caller can exhaust it.

A caller may acquire more as long as it holds less than three quarters of the capacity that other callers are not using.
One greedy caller therefore leaves a quarter of the capacity free, and two leave a sixteenth. The rule works without
knowing the number of callers in advance (Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet
switches", 1998).
"""

from __future__ import annotations

from replicad.limits.callers import ENTRY_FACTOR, SEPARATOR, SUBJECT_FACTOR, entry_of

SHARE = 0.75


class Shares:
    """Tracks how much of a resource each caller holds. An entry holds what its subjects do."""

    __slots__ = ("_held", "total")

    def __init__(self) -> None:
        self._held: dict[str, int] = {}
        self.total = 0

    def of(self, caller: str) -> int:
        return self._held.get(caller, 0)

    def has_room(self, caller: str, limit: int) -> bool:
        """Return whether the caller may acquire more, given a total capacity of ``limit``."""
        entry = entry_of(caller)
        held_by_others = self.total - self.of(entry)
        allowed = SHARE * (limit - held_by_others)
        if entry == caller:
            return self.of(caller) < allowed
        held_by_other_subjects = self.of(entry) - self.of(caller)
        return self.of(caller) < SUBJECT_FACTOR / ENTRY_FACTOR * (allowed - held_by_other_subjects)

    def acquire(self, caller: str, amount: int = 1) -> None:
        """Charge ``amount`` to the caller unconditionally. Use :meth:`has_room` to check the limit."""
        self.total += amount
        for name in (caller, entry_of(caller)) if SEPARATOR in caller else (caller,):
            held = self._held.get(name, 0) + amount
            if held:
                self._held[name] = held
            else:
                self._held.pop(name, None)  # do not accumulate entries for inactive callers

    def release(self, caller: str, amount: int = 1) -> None:
        """Release an amount previously charged with :meth:`acquire`."""
        self.acquire(caller, -amount)
