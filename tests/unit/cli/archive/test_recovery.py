"""Test restore drills, `restore --newest` and the Ansible module that runs them, on real archive files."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("pyarrow")

from replicad.archive.keys import store_keys
from replicad.archive.layout import directory_of
from replicad.archive.target import Directory
from replicad.cli.archive.command import main as archive_main
from replicad.cli.main import main as cli_main
from replicad.log.checkpoint import origin_of
from tests.support.archives import ORIGIN, WatchedDirectory, archive_module, checkpoint_of, policy_for, write_file
from tests.support.builders import CLUSTER, LogBuilder, signer
from tests.unit.ansible.collection import plugin

RESTORED = origin_of(CLUSTER, 2, "b" * 16)
PROMOTED = origin_of(CLUSTER, 1, "c" * 16)
YEAR_MS = 365 * 86_400_000


class Site:
    """An archive that starts with two files of three records each."""

    def __init__(self, directory: Path, capture: pytest.CaptureFixture[str]) -> None:
        self.directory = directory
        self.root = directory / "archive"
        self.log = LogBuilder()
        self._capture = capture
        self._now_ms = self.log.time_ms
        self.extend(self.log)
        self.backup = self.log.fork()
        self.last_file = self.extend(self.log)

    def extend(self, log: LogBuilder, origin: str = ORIGIN, *, clock_error_ms: int = 0) -> Path:
        self._now_ms += 10_000
        log.time_ms = self._now_ms + clock_error_ms
        log.add(3)
        return (
            self.root / write_file(self.root, log, log.size - 3, origin=origin, time_s=self._now_ms // 1000).name.path
        )

    def branch(self, origin: str, *, generation: int) -> LogBuilder:
        """Abandon the second file, after which the old hosts archive more records in a higher epoch."""
        log = self.backup.fork(epoch=2)
        log.generation = generation
        self.extend(log, origin)
        self.log.epoch = 9
        self.extend(self.log)
        return log

    def run(self, command: str, main: Any = archive_main) -> tuple[int, dict[str, Any]]:
        code = main([*command.split(), "--output=json"])
        out, err = self._capture.readouterr()
        return code, json.loads((err if code else out).splitlines()[-1])

    def newest(self, *policies: str, options: str = "--dry-run") -> tuple[int, dict[str, Any]]:
        for index, policy in enumerate(policies):
            Path(f"{index}.policy").write_text(policy)
            options += f" --policy={index}.policy"
        return self.run(f"restore archive --newest {options}")

    def module(self, action: str, **options: Any) -> dict[str, Any]:
        options = {"target": str(self.root), "cluster": CLUSTER, "policies": [policy_for()], **options}
        return archive_module(self.directory, action, **options)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Site:
    monkeypatch.chdir(tmp_path)
    Path("scratch").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "scratch"))
    Path("policy").write_text(policy_for())
    return Site(tmp_path, capfd)


@pytest.mark.parametrize(("source", "main"), [("archive", archive_main), ("backup", cli_main)])
def test_drill_changes_nothing_whether_it_passes_or_fails(site: Site, source: str, main: Any) -> None:
    site.run("restore archive --policy=policy --out=backup")
    newest_ms = site.log.time_ms
    site.log.add()
    Path("later").write_text(checkpoint_of(site.log).note)
    for path in [Path(source), *Path(source).rglob("*")]:
        path.chmod(0o555)

    def change_times() -> dict[Path, int]:  # root ignores the modes
        return {path: path.stat().st_ctime_ns for path in [Path(), *Path().rglob("*")] if path.name != "scratch"}

    before = change_times()
    drill = f"restore {source} --drill --policy=policy"
    for option in ("", "--all-signatures"):
        code, result = site.run(f"{drill} {option}", main)
        assert (code, result["size"], result["newest_ms"], result["proved"]) == (0, 6, newest_ms, True)
        assert min(result["age_ms"], result["took_s"]) > 0
    code, error = site.run(f"{drill} --checkpoint=later", main)
    assert (code, error["check"]) == (10, "size")
    assert change_times() == before


@pytest.mark.usefixtures("site")
def test_terminated_drill_deletes_its_directory() -> None:
    program = """
import signal
from replicad.admin.drill import drilling
with drilling() as drill:
    assert (drill.directory.parent.name, drill.directory.stat().st_mode & 0o777) == ("scratch", 0o700)
    (drill.directory / "log").touch()
    signal.raise_signal(signal.SIGTERM)
"""
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 128 + signal.SIGTERM
    assert not list(Path("scratch").iterdir())


def test_dry_run_reads_only_the_last_file(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    target = WatchedDirectory(site.root)
    monkeypatch.setattr("replicad.cli.archive.options.Directory", lambda _: target)
    _, result = site.newest(policy_for())
    assert (result["size"], result["last_epoch"], result["log_id"]) == (6, 1, "0000000000000001")
    assert target.opened == {str(site.last_file.relative_to(site.root))}


@pytest.mark.parametrize("mode", ["--dry-run", "--drill"])
@pytest.mark.parametrize(
    ("origin", "generation", "known"),
    [
        (RESTORED, 2, [(ORIGIN, 1), (RESTORED, 2)]),
        (RESTORED, 2, [(RESTORED, 2)]),
        (PROMOTED, 2, [(ORIGIN, 1), (PROMOTED, 2)]),
        (PROMOTED, 1, [(ORIGIN, 1)]),
        (PROMOTED, 1, [(PROMOTED, 1)]),
    ],
)
def test_newest_history_wins_over_a_longer_one(
    site: Site, origin: str, generation: int, known: list[tuple[str, int]], mode: str
) -> None:
    log = site.branch(origin, generation=generation)
    code, result = site.newest(*(policy_for(*policy) for policy in known), options=mode)
    assert code == 0, result
    assert (result["root"], result["policy"]) == (log.tree.root().hex(), policy_for(origin, generation))
    assert (result["policy_index"], result["retired_keys"]) == (len(known) - 1, False)


@pytest.mark.parametrize(("origin", "generation"), [(RESTORED, 1), (RESTORED, 2), (PROMOTED, 2)])
def test_unknown_newer_history_stops_the_restore(site: Site, origin: str, generation: int) -> None:
    site.branch(origin, generation=generation)
    code, error = site.newest(policy_for())
    assert (code, directory_of(origin) in error["message"]) == (10, True)


@pytest.mark.parametrize("origin", [PROMOTED, RESTORED])
def test_a_wrong_clock_cannot_hide_a_newer_history(site: Site, origin: str) -> None:
    log = site.backup.fork(epoch=2)
    site.extend(log, origin, clock_error_ms=-YEAR_MS)
    code, result = site.newest(policy_for())
    assert (code, result.get("root")) == ((0, log.tree.root().hex()) if origin == PROMOTED else (10, None))


def test_a_wrong_clock_cannot_pass_off_an_abandoned_history_as_the_newest(site: Site) -> None:
    site.extend(site.log, clock_error_ms=YEAR_MS)
    Path("saved").write_text(checkpoint_of(site.log).note)
    site.extend(site.backup.fork(epoch=2), RESTORED)
    Path("restored").write_text(policy_for(RESTORED))
    code, error = site.run("verify archive --policy=policy --policy=restored --checkpoint=saved")
    assert (code, [problem["check"] for problem in error["problems"]]) == (10, ["history"])


def test_verify_says_if_only_the_clocks_show_which_history_is_live(
    site: Site, capfd: pytest.CaptureFixture[str]
) -> None:
    site.branch(RESTORED, generation=1)
    Path("saved").write_text(checkpoint_of(site.log).note)
    Path("restored").write_text(policy_for(RESTORED))
    assert archive_main(["verify", "archive", "--policy=policy", "--policy=restored", "--checkpoint=saved"]) == 0
    assert f"by the nodes' clocks, but not {directory_of(RESTORED)}" in capfd.readouterr().err


def test_restore_names_a_broken_link_that_may_hide_newer_files(site: Site, capfd: pytest.CaptureFixture[str]) -> None:
    (site.last_file.parent.parent / "day=2030-01-01").symlink_to("unmounted")
    assert archive_main(["restore", "archive", "--policy=policy", "--out=backup"]) == 0
    assert "day=2030-01-01, which is misnamed or a broken link" in capfd.readouterr().err


def test_retired_keys_are_reported_and_cannot_start_a_history(site: Site) -> None:
    policies = [policy_for(), policy_for(generation=2)]
    _, result = site.newest(*policies)
    assert (result["policy_index"], result["retired_keys"]) == (0, True)
    site.branch(PROMOTED, generation=1)
    assert site.newest(*policies)[0] == 10


@pytest.mark.parametrize("origin", [ORIGIN, PROMOTED])
@pytest.mark.parametrize("fault", ["corrupt", "unverified"])
def test_bad_tail_is_omitted_only_on_request(site: Site, origin: str, fault: str) -> None:
    site.extend(site.log, origin)
    site.log.generation = 2
    for _ in range(2):
        file = site.extend(site.log, origin)
        if fault == "corrupt":
            file.write_bytes(b"garbage")
    code, error = site.newest(policy_for())
    assert (code, "--before 9" in error["message"]) == (10, True)
    assert site.newest(policy_for(), options="--drill --before=9")[1]["size"] == 9


@pytest.mark.slow
def test_module_converts_with_the_fleets_keys(site: Site) -> None:
    site.log.generation = 2
    site.extend(site.log)
    keys = [signer("n1", generation).verifier.line for generation in (1, 2)]
    policies = [policy_for(generation=2)]
    assert site.module("convert", check_mode=True, out="backup")["skipped"]
    with pytest.raises(plugin("module_utils.host").ModuleError, match="the fleet lacks these keys"):
        site.module("convert", out="backup", policies=policies, public_keys=keys[1:])
    result = site.module("convert", out="backup", policies=policies, public_keys=keys)
    assert (result["changed"], result["size"]) == (True, 9)
    Path("policy").write_text(result["policy"])
    assert site.run(f"verify backup --policy=policy --key={keys[0]} --key={keys[1]}", cli_main)[0] == 0
    assert not list(Path("run").glob("replicad-policies-*"))


@pytest.mark.slow
def test_module_returns_problems_instead_of_failing(site: Site) -> None:
    def problem(**options: Any) -> str:
        result = site.module("inspect", check_mode=True, **options)
        assert result["size"] == 0
        return str(result["problem"])

    assert "-e replicad_restore_policy=FILE" in problem(policies=[])
    assert "is not installed" in problem(variables={"PATH": "/nonexistent"})
    site.last_file.write_bytes(b"garbage")
    assert "-e replicad_restore_before=3" in problem()
    shutil.rmtree(site.root)
    assert "No such file" in problem()
    site.root.mkdir()
    store_keys(Directory(site.root), directory_of(origin_of(f"{CLUSTER}-2", 1, "a" * 16)), [])
    assert "mounted" in problem()
    store_keys(Directory(site.root), directory_of(ORIGIN), [])
    assert problem() == ""
