"""The parameters of a run, derived from its seed: cluster size, latencies and fault rates.

Each run enables only some of the faults, because certain bugs need a long quiet period, such as ten seconds between two
crashes.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, fields, replace
from typing import Any

NEVER = float("inf")
MIXED = "mixed"  # a random combination of faults, or sometimes one of the other mixes
ANY_DRILL = "drills"


@dataclass(frozen=True, slots=True)
class Profile:
    """The parameters of a run. Each ``*_every_s`` is the mean interval between faults in seconds, or NEVER."""

    nodes: int
    duration_s: float
    clients: int
    think_s: float  # mean delay between a client's frames
    frame_messages: int
    network_s: float  # mean network latency
    disk_s: float  # mean transaction latency
    read_s: float  # mean read latency
    uneven: float  # maximum factor by which a node's disk is slower or faster than disk_s
    crash_every_s: float
    break_every_s: float  # a stream breaks
    stall_every_s: float  # a link stalls in one or both directions
    full_every_s: float  # a disk is full
    pause_every_s: float  # a process is paused
    jump_every_s: float  # a wall clock jumps
    move_every_s: float  # the operator changes the master, possibly while the old one is still running
    corrupt: float  # probability that a frame carrying batches is corrupted
    nasty: float  # probability that a frame is lost, duplicated or reordered, which gRPC never does
    rising_ids: float  # fraction of clients that use time-ordered IDs, as the client library does
    batch_records: int
    window_bytes: int
    cache_bytes: int
    read_bytes: int
    recent_ids: int
    waiting_frames: int
    min_nodes: int
    unstored_batches: int
    rotate_every_s: float = NEVER  # a node's key is rotated
    change_every_s: float = NEVER  # the node list or the set of voters changes
    lose_every_s: float = NEVER  # a node returns with an empty or seeded disk
    degrade_every_s: float = NEVER  # a disk slows down, or a link is firewalled or passes only small frames
    has_rollbacks: bool = False  # nodes are restored from snapshots
    drill: str = ""  # the drill to run instead of random faults, or ANY_DRILL
    spare_nodes: int = 0  # extra hosts that are not in the initial config
    automatic: bool = False  # automatic rather than manual failover
    unary: bool = False  # most frames are submitted like concurrent unary posts, alone or as a group
    keep_s: float = NEVER  # the retention.keep setting

    @property
    def changes_nodes(self) -> bool:
        return self.change_every_s != NEVER

    @property
    def honest(self) -> bool:
        """Whether streams are ordered and reliable, as in gRPC."""
        return not self.nasty


def draw(rng: random.Random, *, nodes: int | None = None, fault_mix: str = MIXED) -> Profile:
    """Generate a random profile, optionally with a fixed cluster size and fault mix."""
    profile = _mixed(rng, nodes or rng.choice((1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5)))
    if fault_mix == MIXED:
        fault_mix = rng.choices((MIXED, ANY_DRILL, *FAULT_MIXES), weights=(36, 25, 8, 8, 4, 1, 6, 8, 8))[0]
    if fault_mix not in (MIXED, *FAULT_MIXES) and (nodes or 3) >= 3:
        return _without_faults(profile, nodes or rng.choice((3, 3, 4, 5, 5)), drill=fault_mix)
    profile = FAULT_MIXES[fault_mix](rng, profile) if fault_mix in FAULT_MIXES else profile
    return replace(profile, automatic=profile.nodes >= 3 and rng.random() < 0.5, unary=rng.random() < 0.3)


def _without_faults(profile: Profile, nodes: int, *, drill: str) -> Profile:
    """Return the profile for a drill: a fast, fault-free cluster in which deadlines can be checked."""
    never: dict[str, Any] = {each.name: NEVER for each in fields(Profile) if each.name.endswith("_every_s")}
    profile = replace(profile, network_s=0.0005, disk_s=0.001, read_s=0.0005, uneven=1.0, corrupt=0.0, **never)
    return replace(profile, nodes=nodes, clients=1, think_s=0.015, min_nodes=1, automatic=True, drill=drill)


def _lost_disks(rng: random.Random, profile: Profile) -> Profile:
    """Disks are lost during frequent master changes."""
    return replace(
        _duel(rng, profile),
        duration_s=2.0,
        lose_every_s=rng.choice((0.3, 0.6)),
        crash_every_s=rng.choice((0.3, NEVER)),
        stall_every_s=rng.choice((0.2, 0.5)),
    )


def _gray(rng: random.Random, profile: Profile) -> Profile:
    """Gray failures: nodes and links stay degraded for long enough that masters step down."""
    return replace(
        profile,
        duration_s=rng.choice((2.5, 4.0)),
        clients=1,
        think_s=0.05,
        degrade_every_s=rng.choice((0.4, 0.8)),
        crash_every_s=rng.choice((1.5, NEVER)),
        break_every_s=rng.choice((1.0, NEVER)),
        stall_every_s=NEVER,
    )


def _duel(rng: random.Random, profile: Profile) -> Profile:
    """Masters are replaced faster than they can become active, amid partitions, as in figure 8 of the Raft paper."""
    return replace(
        profile,
        duration_s=rng.choice((1.0, 2.0)),
        clients=1,
        think_s=0.03,
        network_s=rng.choice((0.0005, 0.002)),
        disk_s=rng.choice((0.001, 0.004)),
        crash_every_s=rng.choice((0.1, 0.3)),
        stall_every_s=rng.choice((0.05, 0.15)),
        move_every_s=rng.choice((0.05, 0.1, 0.2)),
        full_every_s=NEVER,
        batch_records=1,
        window_bytes=rng.choice((1, 300)),
        min_nodes=1,
    )


def _nasty(rng: random.Random, profile: Profile) -> Profile:
    """The network loses, duplicates and reorders frames while logs repeatedly diverge and are truncated."""
    return replace(
        profile,
        nasty=rng.choice((0.02, 0.1, 0.3)),
        network_s=rng.choice((0.002, 0.008)),
        crash_every_s=rng.choice((0.15, 0.3, NEVER)),
        break_every_s=rng.choice((0.1, 0.3)),
        stall_every_s=rng.choice((0.1, 0.3)),
        move_every_s=rng.choice((0.1, 0.25)),
    )


def _slow_disks(rng: random.Random, profile: Profile) -> Profile:
    """Disks are unevenly slow and sometimes full, so many batches are sent before they are stored."""
    return replace(
        profile,
        network_s=rng.choice((0.0005, 0.002)),
        disk_s=0.02,
        read_s=rng.choice((0.001, 0.02, 0.1)),
        uneven=10.0,
        crash_every_s=rng.choice((0.2, 0.5)),
        break_every_s=rng.choice((0.05, 0.2)),
        full_every_s=rng.choice((0.2, 0.5, NEVER)),
        move_every_s=rng.choice((0.2, 0.5, NEVER)),
    )


def _new_keys(rng: random.Random, profile: Profile) -> Profile:
    """Keys are rotated repeatedly during master changes, and may be used before all nodes know them."""
    return replace(
        profile,
        rotate_every_s=rng.choice((0.05, 0.15, 0.3)),
        crash_every_s=rng.choice((0.2, 0.5, NEVER)),
        move_every_s=rng.choice((0.15, 0.4, NEVER)),
    )


def _new_nodes(rng: random.Random, profile: Profile) -> Profile:
    """Membership and master change repeatedly, sometimes before the previous change has taken effect."""
    return replace(
        profile,
        spare_nodes=rng.choice((0, 1, 2, 3)),
        duration_s=rng.choice((1.5, 2.5)),
        clients=1,
        network_s=rng.choice((0.0005, 0.002)),
        disk_s=rng.choice((0.001, 0.004)),
        change_every_s=rng.choice((0.1, 0.2, 0.4)),
        crash_every_s=rng.choice((0.15, 0.4, NEVER)),
        stall_every_s=rng.choice((0.1, 0.3, NEVER)),
        move_every_s=rng.choice((0.15, 0.4, NEVER)),
        full_every_s=NEVER,
        min_nodes=1,
    )


FAULT_MIXES: dict[str, Callable[[random.Random, Profile], Profile]] = {
    "duel": _duel,
    "nasty": _nasty,
    "slow-disks": _slow_disks,
    "new-keys": _new_keys,
    "new-nodes": _new_nodes,
    "lost-disks": _lost_disks,
    "gray": _gray,
}


def _mixed(rng: random.Random, nodes: int) -> Profile:
    """Return a profile with a random combination of faults."""

    def sometimes(probability: float, *every_s: float) -> float:
        return rng.choice(every_s) if rng.random() < probability else NEVER

    return Profile(
        nodes=nodes,
        duration_s=rng.choice((0.8, 1.5, 2.5)),
        clients=rng.choice((1, 2, 3)),
        think_s=rng.choice((0.01, 0.03, 0.08)),
        frame_messages=rng.choice((1, 2, 4)),
        network_s=rng.choice((0.0005, 0.002, 0.008)),
        disk_s=rng.choice((0.001, 0.004, 0.02)),
        read_s=rng.choice((0.0005, 0.003, 0.02)),
        uneven=rng.choice((1.0, 3.0, 10.0)),
        crash_every_s=sometimes(0.7, 0.15, 0.4, 1.0),
        break_every_s=sometimes(0.6, 0.1, 0.4, 1.0),
        stall_every_s=sometimes(0.5, 0.2, 0.6),
        full_every_s=sometimes(0.25, 0.3, 0.8),
        pause_every_s=sometimes(0.3, 0.3, 0.8),
        jump_every_s=sometimes(0.2, 0.5),
        move_every_s=sometimes(0.4, 0.3, 0.6, 1.2),
        lose_every_s=sometimes(0.2, 0.5, 1.5),
        corrupt=rng.choice((0.01, 0.05)) if rng.random() < 0.2 else 0.0,
        nasty=0.0,
        rising_ids=rng.choice((0.0, 0.5, 1.0)),
        batch_records=rng.choice((1, 3, 8)),
        window_bytes=rng.choice((300, 1000, 8 << 20)),
        cache_bytes=rng.choice((0, 600, 8 << 20)),
        read_bytes=rng.choice((1, 500, 1 << 20)),
        recent_ids=rng.choice((4, 16, 32_768)),
        waiting_frames=rng.choice((3, 100, 100)),
        min_nodes=rng.choice((1, 1, 1, nodes // 2 + 1)),
        unstored_batches=rng.choice((1, 2, 2, 4)),
    )
