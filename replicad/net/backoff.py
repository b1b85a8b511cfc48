"""Exponential backoff with jitter. The caller supplies the random number generator."""

from __future__ import annotations

import random

_MAX_DOUBLINGS = 32  # prevents float overflow after many attempts


def backoff_s(attempt: int, *, low_s: float, high_s: float, rng: random.Random) -> float:
    """Return the delay in seconds before the next attempt.

    Args:
        attempt: The zero-based number of the failed attempt.
        low_s: The maximum delay after attempt 0. It doubles with each attempt.
        high_s: The upper limit for any delay.
        rng: Used to shorten the delay by up to half, so that clients of a failed node do not retry in lockstep.
    """
    ceiling = min(high_s, low_s * 2.0 ** min(attempt, _MAX_DOUBLINGS))
    return ceiling * rng.uniform(0.5, 1.0)
