"""Tests of `replicad-cli import --state` with a directory. tests/third_party/archive/test_import.py has buckets."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from uuid import uuid4

import pytest

from replicad.client import Client
from replicad.errors import ExitCode
from tests.support.commandline import CommandLine, CommandResult
from tests.support.erasure import KEY
from tests.support.gateway import TOKEN, running_gateway
from tests.support.log_files import NOW, TIME, ssh, write
from tests.support.nodes import PATIENT, running_cluster
from tests.support.tuned_node import set_tuning
from tests.support.waiting import PATIENCE_S, eventually_true

LONG_AGO = "2020-01-01T00:00:00Z"


def ago(**period: float) -> str:
    return f"{datetime.now(UTC) - timedelta(**period):%FT%T}"


@dataclass
class Timer:
    """A scheduled import into a stream of its own."""

    cli: CommandLine
    client: Client
    stream: str
    logs: Path
    state: Path

    def run(self, *options: str, since: str = "7d", code: int = 0) -> CommandResult:
        self.logs.mkdir(exist_ok=True)
        schedule = (f"--stream={self.stream}", f"--state={self.state}", f"--modified-since={since}")
        result = self.cli.run("import", *schedule, *options, str(self.logs))
        assert result.code == code, result.err
        return result

    def append(self, name: str, text: str) -> None:
        self.logs.mkdir(exist_ok=True)
        with (self.logs / name).open("a") as file:
            file.write(text)

    def lines(self) -> list[str]:
        return [record.payload.decode() for record in self.client.list(stream=self.stream, level="linearizable")]

    def words(self) -> list[str]:
        return sorted(line.split()[-1] for line in self.lines())


@contextmanager
def serving(directory: Path, env: dict[str, str]) -> Iterator[tuple[CommandLine, Client]]:
    with (
        running_gateway(directory, env) as gateway,
        Client(env["REPLICAD_ADDRESS"].split(","), token=TOKEN, timeout_s=PATIENCE_S) as client,
    ):
        yield CommandLine(env | {"REPLICAD_HTTP": gateway.url}), client


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[CommandLine, Client]]:
    """A cluster that keeps records for 30 days, and has already deleted some."""
    directory = tmp_path_factory.mktemp("scheduled")
    tuning = {"retention_mark_s": 0.1, "retention_propose_s": 0.1, "retention_settle_s": 0.0, "retention_check_s": 0.1}
    settings = {
        **PATIENT,
        "retention": {"keep": "30d", "wait_for": []},
        "tuning": tuning | {"retention_ms_per_s": 1e-4},
    }
    with running_cluster(directory / "dev", nodes=1, settings=settings) as cluster:
        [node] = cluster.nodes
        with Client(node.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
            client.post("expires")
            eventually_true(lambda: client.status().begin, what="retention has deleted a record")
        cluster.stop()
        set_tuning(node.config_file, {})
        cluster.start()
        with serving(directory, cluster.client_env()) as served:
            yield served


@pytest.fixture
def timer(service: tuple[CommandLine, Client], tmp_path: Path) -> Timer:
    return Timer(*service, uuid4().hex[:8], tmp_path / "logs", tmp_path / "state")


def line(word: str, timestamp: str = "") -> str:
    return f"{timestamp or ago(minutes=1) + 'Z'} web-1 app[7]: {word}\n"


def test_growing_and_rotating_log_is_posted_once(timer: Timer) -> None:
    timer.run()
    timer.append("app.log", line("a") + line("b")[:-4])
    timer.append("undated.log", "plain\n")
    timer.append("app.log.x1y2.partial", line("a"))
    timer.run()
    timer.append("app.log", ": b\n")
    assert "imported 1 file: 1 new record\n" in timer.run().out
    timer.append("app.log", line("c"))
    (timer.logs / "app.log").rename(timer.logs / "app.log.1")
    (timer.logs / "undated.log").rename(timer.logs / "undated.log.1")
    timer.append("app.log", line("d"))
    timer.append("undated.log", "more\n")
    assert "already" not in timer.run().out
    assert "imported 0 files" in timer.run().out
    assert timer.words() == ["a", "b", "c", "d", "more", "plain"]
    assert timer.client.count("import.history:*", stream=timer.stream).total == 0


def test_file_that_starts_like_an_older_one_keeps_its_identity_when_only_it_changes(timer: Timer) -> None:
    first = line("same")
    write(timer.logs / "app.log.1", first + line("a", ago(seconds=40)), ago(hours=2))
    timer.append("app.log", first + line("b", ago(seconds=20)))
    timer.run("--overlap=store")
    timer.append("app.log", line("c"))
    timer.run()
    assert timer.words() == ["a", "b", "c", "same", "same"]


def test_rewritten_undated_log_loses_no_line(timer: Timer) -> None:
    timer.append("other.log", line("other"))
    timer.run()
    write(timer.logs / "job.log", "started\ndeleted\nok\n", ago(hours=2))
    timer.run()
    write(timer.logs / "job.log", "started\n", ago(hours=1))
    assert "--overlap=store" in timer.run(code=ExitCode.STORAGE).err
    timer.run("--missed=import")
    timer.append("job.log", "deleted\nok\n")
    timer.run()
    assert timer.words() == sorted(["started", "deleted", "ok"] * 2 + ["other"])


def test_rewrite_with_the_same_size_and_time_is_found(timer: Timer) -> None:
    modified = ago(minutes=1)
    for word, seconds in (("anna", 90), ("mara", 80)):
        write(timer.logs / "app.log", line(word, ago(seconds=seconds)), modified)
        timer.run()
    assert timer.words() == ["anna", "mara"]


def test_skipped_lines_still_count_the_years(timer: Timer) -> None:
    timer.append("empty.log", "")
    timer.run()
    write(timer.logs / "auth-2023-11-01.log", ssh("Nov  1 09:00:00", "Dec 31 23:59:00"), NOW)
    timer.run()
    timer.append("auth-2023-11-01.log", ssh("Jan  1 00:01:00"))
    timer.run()
    assert timer.client.count("@event_time:2024-01-01", stream=timer.stream, level="linearizable").total == 1


@pytest.mark.parametrize(("decision", "expected"), [("import", ["missed", "new"]), ("ignore", ["new"])])
def test_gap_is_reported_until_it_is_filled_or_accepted(timer: Timer, decision: str, expected: list[str]) -> None:
    before = ago(days=20)
    write(timer.logs / "app.log.1", line("before"), before)
    timer.run()
    (timer.logs / "app.log.1").unlink()
    write(timer.logs / "app.log.3.gz", line("before"), before)
    write(timer.logs / "app.log.2", line("missed", ago(days=9)), ago(days=9))
    timer.append("app.log", line("new"))
    timer.cli = timer.cli.with_env(REPLICAD_IMPORT_NAME="app")
    for _ in range(2):
        errors = timer.run(code=ExitCode.STORAGE).err
        assert ("app.log.2" in errors, "app.log.3" in errors) == (True, False)
        assert "replicad-import app --missed import" in errors
    timer.run(f"--missed={decision}")
    timer.run()
    assert timer.words() == expected


def test_old_entries_are_withheld_only_if_they_may_have_been_deleted(timer: Timer) -> None:
    timer.append("old.log", line("old", LONG_AGO) + "  at its-trace\n" + line("new") + line("late", LONG_AGO))
    assert "3 entries" in timer.run(code=ExitCode.STORAGE).err
    assert timer.words() == ["new"]

    # These cannot have been imported before, whatever their dates.
    timer.append("old.log", line("appended", LONG_AGO))
    timer.append("other.log", line("other", LONG_AGO))
    timer.run(code=ExitCode.STORAGE)
    assert timer.words() == ["appended", "new", "other"]

    (timer.logs / "old.log").rename(timer.logs / "old.log.1")
    timer.run(code=ExitCode.STORAGE)
    timer.run("--missed=import")
    everything = ["appended", "its-trace", "late", "new", "old", "other"]
    assert timer.words() == everything

    shutil.rmtree(timer.state)  # the log still has the first entries, so nothing is in doubt
    timer.run()
    assert timer.words() == everything


def test_deleted_records_do_not_return_when_a_file_grows_or_the_state_is_lost(tmp_path: Path) -> None:
    tuning = {"retention_mark_s": 0.2, "retention_propose_s": 0.2, "retention_settle_s": 0.0, "retention_check_s": 0.1}
    tuning["retention_ms_per_s"] = 1000 / 86_400
    settings = {**PATIENT, "retention": {"keep": "1d", "wait_for": []}, "tuning": tuning}
    with running_cluster(tmp_path / "dev", nodes=1, settings=settings) as cluster:
        with serving(tmp_path, cluster.client_env()) as served:
            timer = Timer(*served, "app", tmp_path / "logs", tmp_path / "state")
            timer.append("app.log", line("deleted", TIME))
            assert "1 new record\n" in timer.run().out
            eventually_true(lambda: not timer.lines(), what="retention has deleted the record")
        cluster.stop()
        set_tuning(cluster.nodes[0].config_file, {})
        cluster.start()
        with serving(tmp_path, cluster.client_env()) as served:
            timer.cli, timer.client = served
            timer.append("app.log", line("grown"))
            timer.run()
            shutil.rmtree(timer.state)
            timer.append("app.log", line("after-loss"))
            assert "1 entry" in timer.run(code=ExitCode.STORAGE).err
            timer.run("--missed=ignore")
            assert timer.words() == ["after-loss", "grown"]


def test_state_that_is_newer_than_a_restore_leaves_out_what_came_before(timer: Timer) -> None:
    restored = f"--restored-at={ago(minutes=30)}"
    timer.run(restored)
    write(timer.logs / "synchronized.log", line("erased", ago(hours=1)), ago(hours=1))
    timer.append("new.log", line("new"))
    timer.run(restored)
    timer.append("synchronized.log", line("grown"))
    assert "1 entry" in timer.run(restored, code=ExitCode.STORAGE).err
    timer.run(restored, "--missed=ignore")
    assert timer.words() == ["grown", "new"]

    write(timer.logs / "during-the-outage.log", line("late", ago(hours=1)), ago(hours=1))
    timer.run("--restored-at=now")  # this state knows that the file was never imported
    assert timer.words() == ["grown", "late", "new"]


def test_corrupt_state_costs_one_run(timer: Timer) -> None:
    timer.append("a.log", line("a"))
    timer.run()
    next(timer.state.glob("*.db")).write_bytes(b"garbage" * 1000)
    timer.run(code=ExitCode.TRY_AGAIN)
    timer.run()
    assert timer.words() == ["a"]


def test_longer_look_back_includes_older_files(timer: Timer) -> None:
    write(timer.logs / "a.log", line("a", ago(days=10)), ago(days=10))
    timer.run()
    timer.run(since="14d")
    timer.run()
    assert timer.words() == ["a"]


def test_deleted_entries_do_not_return_in_a_moved_file_or_after_an_empty_start(timer: Timer) -> None:
    assert "no files yet" in timer.run().err
    timer.append("a.log", line("old", LONG_AGO) + line("future", "2100-01-01T00:00:00Z"))
    assert "2 entries" in timer.run(code=ExitCode.STORAGE).err
    timer.run("--missed=ignore")
    (timer.logs / "a.log").rename(timer.logs / "moved")
    timer.run(code=ExitCode.STORAGE)
    (timer.logs / "moved").unlink()
    assert "no longer exist" in timer.run("--missed=import").err
    timer.run()
    assert timer.words() == []


def test_withheld_entries_of_a_growing_file_can_be_imported(timer: Timer) -> None:
    timer.append("a.log", line("old", LONG_AGO))
    timer.run(code=ExitCode.STORAGE)
    timer.append("a.log", line("new"))
    timer.run("--missed=import")
    assert timer.words() == ["new", "old"]


def test_what_is_left_out_is_mentioned(timer: Timer) -> None:
    write(timer.logs / ".snapshot/a.log", line("a"), NOW)
    assert ".snapshot" in timer.run().err
    timer.stream += "-other"
    assert "stream has changed" in timer.run().err


def test_erased_record_does_not_return_when_its_file_is_edited_or_copied(tmp_path: Path) -> None:
    with (
        running_cluster(tmp_path / "dev", nodes=1, settings={**PATIENT, "erasure_keys": [KEY.public]}) as cluster,
        serving(tmp_path, cluster.client_env()) as served,
    ):
        timer = Timer(*served, "app", tmp_path / "logs", tmp_path / "state")
        content = line("one", ago(hours=3)) + line("secret", ago(hours=2))
        timer.append("app.log", content)
        timer.run()
        key = KEY.write(tmp_path / "erasure.key")
        erased = timer.cli.run("erase", "secret", "--reason=test", f"--signing-key={key}", "--yes")
        assert erased.code == 0, erased.err

        (timer.logs / "app.log").rename(timer.logs / "app.log.1")
        timer.append("app.log", line("late", ago(hours=4)))
        timer.run()  # rotation is not an edit
        shutil.copy(timer.logs / "app.log.1", timer.logs / "backup")
        assert "2 entries" in timer.run(code=ExitCode.STORAGE).err
        (timer.logs / "backup").unlink()
        timer.run("--missed=ignore")
        write(timer.logs / "app.log.1", content.replace("one", "edited") + line("new"), NOW)
        timer.run(code=ExitCode.STORAGE)
        assert sorted(text.split()[-1] for text in timer.lines() if text) == ["late", "new", "one"]
