"""Simulate days of writing to test which authors are restrained."""

from __future__ import annotations

import json
from collections import Counter

import pytest

from replicad.limits.restraint import DAY_S, Quorum, Restraint

MB = 10**6
GB = 10**9
STEP_S = 600
FRAME_BYTES = 20 * MB


class Site:
    """A 100 GB disk and a clock."""

    def __init__(self, *, free_bytes: int = 100 * GB, compression: int = 1) -> None:
        self.restraint = Restraint(Quorum("a", voters=2))
        self.free_bytes = free_bytes
        self.compression = compression
        self.now = 20_000.0 * DAY_S
        self.rejected = Counter[str]()

    def post(self, author: str, size_bytes: int = 1000 * GB) -> int:
        """Post at once until the first rejection, and return the accepted bytes."""
        accepted_bytes = 0
        while accepted_bytes < size_bytes and self.free_bytes > 0:
            self.restraint.measured("a", free_bytes=self.free_bytes, size_bytes=100 * GB, now=self.now)
            if self.restraint.must_wait(author, pending_bytes=0, now=self.now):
                self.rejected[author] += 1
                break
            frame_bytes = min(FRAME_BYTES, size_bytes - accepted_bytes)
            self.restraint.wrote(author, frame_bytes, now=self.now)
            self.free_bytes -= frame_bytes // self.compression
            accepted_bytes += frame_bytes
        return accepted_bytes

    def run(self, days: float, *, expired: int = 0, flooder: str = "", **daily_bytes: int) -> None:
        for _ in range(int(days * DAY_S / STEP_S)):
            self.now += STEP_S
            self.free_bytes += expired * STEP_S // DAY_S
            for author, size_bytes in daily_bytes.items():
                self.post(author, size_bytes * STEP_S // DAY_S)
            if flooder:
                self.post(flooder)

    def restart(self) -> None:
        saved = json.dumps(self.restraint.snapshot({"shop", "host"}))
        self.restraint = Restraint(self.restraint.quorum)
        self.restraint.restore(json.loads(saved))


@pytest.mark.parametrize("history_days", [0, 10])
@pytest.mark.parametrize("free_bytes", [100 * GB, 20 * GB])
def test_an_endless_flood_leaves_the_others_over_a_week_despite_restarts(history_days: int, free_bytes: int) -> None:
    site = Site(free_bytes=free_bytes)
    site.run(history_days, shop=200 * MB, host=50 * MB)
    for _ in range(10):
        site.run(1, shop=200 * MB, flooder="host")
        site.restart()
        assert site.post("host") == 0
    assert site.free_bytes > GB
    assert set(site.rejected) == {"host"}


def test_a_restrained_writer_keeps_its_usual_rate() -> None:
    site = Site()
    site.run(5, host=GB)
    site.post("host")
    site.run(2, host=GB)
    assert site.rejected == {"host": 1}


@pytest.mark.parametrize("clock_jump_days", [0, 400, -400])
def test_a_steady_writer_continues_down_to_the_reserve(clock_jump_days: int) -> None:
    site = Site()
    site.run(9, shop=10 * GB)
    site.restart()
    site.now += clock_jump_days * DAY_S
    site.run(2, shop=10 * GB)
    assert site.free_bytes <= 0
    assert not site.rejected


def test_a_flood_across_midnight_does_not_become_usual() -> None:
    site = Site()
    site.run(5.9, host=10 * MB)
    site.run(0.2, host=300 * GB)
    site.run(2, host=10 * MB)
    assert not site.rejected
    site.run(2, flooder="host")
    assert site.free_bytes > 19 * GB


def test_a_disk_that_retention_keeps_85_percent_full_restrains_only_a_flood() -> None:
    site = Site(free_bytes=15 * GB, compression=5)
    site.run(5, shop=50 * GB, expired=10 * GB)  # without any history, as after an upgrade
    assert site.post("new-host", GB) == GB
    site.run(2, shop=50 * GB, expired=10 * GB, flooder="host")
    assert set(site.rejected) == {"host"}
    assert site.free_bytes > 5 * GB


@pytest.mark.parametrize(("free_bytes", "backlog_bytes"), [(100 * GB, 75 * GB), (3 * GB, GB)])
def test_a_new_writers_backlog_drains_if_it_fits_comfortably(free_bytes: int, backlog_bytes: int) -> None:
    assert Site(free_bytes=free_bytes).post("host", backlog_bytes) == backlog_bytes


def test_a_nightly_job_may_use_most_of_what_retention_frees_each_day() -> None:
    site = Site()
    for _ in range(20):
        assert site.post("job", 24 * GB) == 24 * GB
        is_retention_due = site.free_bytes < 24 * GB
        site.run(1, expired=24 * GB if is_retention_due else 0)
    assert 24 * GB < site.free_bytes < 30 * GB


@pytest.mark.parametrize("tokens", [1, 50])
def test_a_fleets_backlog_fits_wherever_its_usual_posts_would_have(tokens: int) -> None:
    site = Site()
    daily_bytes = {f"host-{number}": 10 * GB // tokens for number in range(tokens)}
    site.run(6, expired=0, flooder="", **daily_bytes)
    site.run(3.5)
    for author, size_bytes in daily_bytes.items():
        site.post(author, size_bytes * 7 // 2)
    assert not site.rejected
    assert site.free_bytes < 6 * GB


def test_a_shared_token_may_gain_hosts_while_space_is_low() -> None:
    site = Site()
    site.run(8.5, fleet=10 * GB)
    site.run(7, fleet=25 * GB, expired=25 * GB)
    assert not site.rejected


@pytest.mark.parametrize("has_learned", [True, False])
def test_a_restored_cluster_needs_its_history_to_accept_the_usual_volume(has_learned: bool) -> None:
    site = Site()
    site.post("shop", 1)
    site.free_bytes = 15 * GB  # the node has copied the log and rebuilt the search index
    today = int(site.now // DAY_S)
    if has_learned:
        site.restraint.learn("shop", dict.fromkeys(range(today - 7, today), 10 * GB), now=site.now)
    site.post("shop", 10 * GB)  # the backlog
    site.run(3, shop=10 * GB, expired=10 * GB)
    assert bool(site.rejected) != has_learned


def test_a_large_steady_writer_saves_nothing_for_a_flood() -> None:
    site = Site(free_bytes=30 * GB)
    site.run(30, shop=10 * GB, expired=10 * GB)
    site.post("shop")
    assert site.free_bytes > 14 * GB


def test_an_import_that_does_not_fit_waits_only_until_space_is_added() -> None:
    site = Site()
    imported_bytes = site.post("importer", 120 * GB)
    assert imported_bytes == 80 * GB
    site.free_bytes += 50 * GB
    assert site.post("importer", 40 * GB) == 40 * GB


def test_an_index_that_grows_and_shrinks_later_neither_frees_the_flooder_nor_stops_the_others() -> None:
    site = Site()
    site.post("host")
    for change_bytes in (-19 * GB, 5 * GB, -5 * GB):
        site.free_bytes += change_bytes
        site.run(0.5, shop=100 * MB)
        assert site.post("host") <= 20 * MB  # an hour of the minimum rate, rounded up to one post
    assert set(site.rejected) == {"host"}


def test_the_smallest_needed_disk_decides_between_measurements_unless_it_is_full() -> None:
    site = Site()
    site.restraint.measured("b", free_bytes=10 * GB, size_bytes=10 * GB, now=site.now)
    assert site.restraint.must_wait("host", pending_bytes=9 * GB, now=site.now)
    assert site.post("host") == 8 * GB
    site.restraint.measured("b", free_bytes=0, size_bytes=10 * GB, now=site.now)
    assert site.post("host", GB) == GB


def after_decline(quorum: Quorum, free_gb: list[int]) -> Restraint:
    """Return the state after "host" has written 5 GB, and the empty disks of nodes "a" to "e" have suddenly filled."""
    restraint = Restraint(quorum)
    restraint.wrote("host", 5 * GB, now=0)
    for node, gigabytes in zip("abcde", free_gb, strict=False):
        restraint.measured(node, free_bytes=100 * GB, size_bytes=100 * GB, now=0)
        restraint.measured(node, free_bytes=gigabytes * GB, size_bytes=100 * GB, now=0)
    return restraint


@pytest.mark.parametrize(
    ("quorum", "free_gb", "limiting"),
    [
        pytest.param(Quorum("a", 2), [90, 90, 1], "", id="one worker is low"),
        pytest.param(Quorum("a", 1), [90], "", id="single node"),
        pytest.param(Quorum("a", 2), [90, 2, 1], "b", id="both workers are low"),
        pytest.param(Quorum("a", 2), [90, 0, 1], "c", id="the roomy worker is down"),
        pytest.param(Quorum("a", 2, failing={"b"}), [90, 90, 1], "c", id="the roomy worker is stalled"),
        pytest.param(Quorum("a", 2, failing={"b", "c"}), [90, 2, 1], "b", id="a flood makes both workers lag"),
        pytest.param(Quorum("a", 3), [90, 90, 1], "c", id="write concern all"),
        pytest.param(Quorum("c", 2), [90, 90, 1], "c", id="the low worker has become the master"),
        pytest.param(Quorum("a", 3), [90, 1, 90, 1, 90], "", id="two of five are low"),
        pytest.param(Quorum("a", 3), [90, 1, 3, 2, 90], "c", id="three of five are low"),
    ],
)
def test_only_the_disks_that_posts_need_restrain(quorum: Quorum, free_gb: list[int], limiting: str) -> None:
    restraint = after_decline(quorum, free_gb)
    assert restraint.must_wait("host", pending_bytes=0, now=0) == bool(limiting)
    assert restraint.limiting_node(pending_bytes=0) == limiting
    assert restraint.free_bytes() == GB * (free_gb["abcde".index(limiting)] if limiting else 90)


@pytest.mark.parametrize(
    ("quorum", "free_gb", "can_replace"),
    [
        pytest.param(Quorum("a", 2), [1, 90, 90], True, id="only the master is low"),
        pytest.param(Quorum("a", 2), [19, 21, 21], False, id="similar disks"),
        pytest.param(Quorum("a", 2), [1, 90, 2], False, id="a worker is low too"),
        pytest.param(Quorum("a", 2, failing={"c"}), [1, 90, 90], False, id="a worker is stalled"),
        pytest.param(Quorum("a", 3), [1, 90, 90], False, id="write concern all"),
        pytest.param(Quorum("a", 3), [1, 2, 90, 90, 90], False, id="the successor is low"),
    ],
)
def test_the_master_is_replaced_only_if_that_ends_the_restraint(
    quorum: Quorum, free_gb: list[int], can_replace: bool
) -> None:
    assert after_decline(quorum, free_gb).can_replace_master("b") == can_replace


def test_a_large_disk_under_pressure_is_not_preferred_to_a_small_one_without() -> None:
    site = Site(free_bytes=60 * GB, compression=1000)
    site.restraint.wrote("shop", 500 * GB, now=site.now)
    site.restraint.measured("b", free_bytes=60 * GB, size_bytes=100 * GB, now=site.now)
    for free_bytes in (1000 * GB, 150 * GB):
        site.restraint.measured("c", free_bytes=free_bytes, size_bytes=1000 * GB, now=site.now)
    assert site.post("shop", GB) == GB


def test_flood_does_not_silence_a_new_writer_that_has_imported_a_backlog() -> None:
    restraint = Restraint(Quorum("node-1", voters=1))
    restraint.measured("node-1", free_bytes=100 << 30, size_bytes=100 << 30, now=0)
    restraint.wrote("importer", 30 << 30, now=0)
    restraint.wrote("flooder", 75 << 30, now=1)
    restraint.measured("node-1", free_bytes=19 << 30, size_bytes=100 << 30, now=1)
    for now in range(2, 3600):
        assert not restraint.must_wait("importer", pending_bytes=0, now=now)
        restraint.wrote("importer", 2000, now=now)
        assert restraint.must_wait("flooder", pending_bytes=0, now=now)
