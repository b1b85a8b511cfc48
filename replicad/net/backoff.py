"""Retry delays. Pure: the random generator is an argument."""

from __future__ import annotations

import random

_MAX_DOUBLINGS = 32  # without a limit, the power would overflow a float after many attempts


def backoff_s(attempt: int, *, low_s: float, high_s: float, rng: random.Random) -> float:
    """Return the seconds to wait before the next attempt.

    Args:
        attempt: The number of the attempt that has failed, from 0.
        low_s: The longest wait after attempt 0. It doubles with each further attempt.
        high_s: The longest wait after any attempt.
        rng: Shortens the wait by up to a half, so that clients that lost the same node do not all return at once.
    """
    ceiling = min(high_s, low_s * 2.0 ** min(attempt, _MAX_DOUBLINGS))
    return ceiling * rng.uniform(0.5, 1.0)
