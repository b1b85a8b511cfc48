"""Tests for how `backup.yml` chooses the node to back up and the old backups to delete."""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from replicad.storage.bootstrap import mark_new_cluster
from replicad.storage.sqlite.schema import CHECKPOINT_KEY
from tests.unit.ansible.collection import plugin

FILTERS = plugin("filter.backups").FilterModule().filters()
backup_source, old_backups = FILTERS["backup_source"], FILTERS["old_backups"]

PEERS = [{"name": f"log-{n}", "host": f"h{n}"} for n in (1, 2, 3)]
ALL = ["h1", "h2", "h3"]


def rows(**sizes: int | None) -> list[dict[str, Any]]:
    return [
        {
            "node": node.replace("_", "-"),
            "reachable": size is not None,
            "size": size,
            "role": "master" if node == "log_1" else "worker",
        }
        for node, size in sizes.items()
    ]


@pytest.mark.parametrize(
    ("mode", "worker", "unreachable", "chosen"),
    [
        ("auto", {}, [], "log-2"),
        ("auto", {}, ["h2"], "log-1"),
        ("auto", {"in_sync": False}, [], "log-1"),
        ("auto", {"problems": ["damaged"]}, [], "log-1"),
        ("auto", {"begin": 999_000}, ["h1"], None),
        ("always", {"begin": 999_000}, ["h1"], "log-2"),
    ],
)
def test_only_a_healthy_node_with_a_large_log_seeds_another(
    mode: str, worker: dict[str, Any], unreachable: list[str], chosen: str | None
) -> None:
    healthy = {"in_sync": True, "problems": [], "begin": 0}
    first, second, stopped = rows(log_1=10**6, log_2=10**6, log_3=None)
    status = [first | healthy, second | healthy | worker, stopped]
    assert FILTERS["seed_source"](PEERS, status, mode, unreachable, 0).get("name") == chosen


@pytest.mark.parametrize(
    ("mode", "begin", "size", "is_seeded"),
    [
        ("auto", 0, 400_000, True),
        ("always", 0, 600_000, False),
        ("auto", 500_000, 600_000, True),
        ("auto", 940_000, 960_000, False),
        ("always", 940_000, 960_000, True),
    ],
)
def test_node_that_is_catching_up_is_seeded_only_if_it_lacks_most_of_the_log(
    mode: str, begin: int, size: int, is_seeded: bool
) -> None:
    status = [row | {"in_sync": True, "problems": [], "begin": begin} for row in rows(log_1=10**6)]
    assert bool(FILTERS["seed_source"](PEERS, status, mode, [], size)) == is_seeded


@pytest.mark.parametrize(
    ("hosts", "sizes", "node", "chosen"),
    [
        (ALL, {"log_1": 9, "log_2": 7, "log_3": 8}, "", "log-3"),
        (["h1", "h2"], {"log_1": 9, "log_2": 7, "log_3": 8}, "", "log-2"),
        (ALL, {"log_1": 9, "log_2": None, "log_3": None}, "", "log-1"),  # unresponsive nodes come last
        (ALL, {}, "", "log-1"),
        (ALL, {"log_1": 9, "log_2": 7, "log_3": 8}, "log-1", "log-1"),
        (["h1"], {"log_1": 9, "log_2": 7, "log_3": 8}, "log-2", None),
        (ALL, {}, "log-9", None),
    ],
)
def test_the_worker_that_has_most_is_backed_up(
    hosts: list[str], sizes: dict[str, int | None], node: str, chosen: str | None
) -> None:
    assert backup_source(PEERS, hosts, rows(**sizes), node).get("name") == chosen


def test_the_newest_backups_of_this_cluster_stay_and_all_of_others(tmp_path: Path) -> None:
    mine = [f"prod-log-{n}-2026112{day}T030000Z.backup" for n, day in ((2, 1), (1, 2), (3, 3))]
    others = [
        "prod-eu-log-1-20261101T030000Z.backup",
        "prod-log-1-notes.backup",
        "prod-log-2-20261101T030000Z.backup.part",
    ]
    for cluster, names in (("production", mine + others), ("staging", ["prod-log-1-20261101T030000Z.backup"])):
        mark_new_cluster(tmp_path / cluster, cluster="prod", node="log-1")
        for name in names:
            shutil.copy(tmp_path / cluster / "log.db", tmp_path / name)
    newest = tmp_path / mine[2]
    nodes = ["log-1", "log-2", "log-3"]
    assert old_backups(tmp_path, "prod", nodes, 1, newest) == [str(tmp_path / name) for name in (mine[1], mine[0])]
    assert old_backups(tmp_path, "prod", nodes, 3, newest) == []
    assert old_backups(tmp_path, "prod", nodes, 0, newest) == []
    assert old_backups(tmp_path / "none", "prod", nodes, 1, newest) == []


def test_the_last_proved_backup_and_the_new_one_are_never_pruned(tmp_path: Path) -> None:
    mark_new_cluster(tmp_path, cluster="prod", node="a")
    files = [str(tmp_path / f"prod-a-2026112{day}T030000Z.backup") for day in range(4)]
    for file in files:
        shutil.copy(tmp_path / "log.db", file)
    for file in files[:2]:
        with closing(sqlite3.connect(file)) as database, database:
            database.execute("INSERT INTO meta VALUES (?, 'note')", (CHECKPOINT_KEY,))
    assert old_backups(tmp_path, "prod", ["a"], 1, files[3]) == [files[2], files[0]]
    assert old_backups(tmp_path, "prod", ["a"], 1, files[2]) == [files[0]]  # from a node with a slow clock
