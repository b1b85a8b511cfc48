"""Tests for progress lines and their estimates."""

import subprocess
import sys
from io import StringIO
from pathlib import Path

import pytest

from replicad.cli import progress_line
from replicad.cli.main import main
from replicad.cli.options import Session
from replicad.cli.output import Output
from replicad.cli.progress_line import ProgressLine
from replicad.errors import ExitCode
from replicad.progress import Estimator, Progress


class Terminal(StringIO):
    def isatty(self) -> bool:
        return True


def displayed(stream: StringIO, reports: dict[float, Progress]) -> str:
    line = ProgressLine(stream, clock=iter([0.0, *reports]).__next__)
    for progress in reports.values():
        line.show(progress)
    line.close()
    return stream.getvalue()


@pytest.mark.parametrize(
    ("later", "remaining_ms"),
    [
        (Progress("a", 200, 1000), 80_000),
        (Progress("a", 200, 1050), 170_000),  # the log grows half as fast as it is copied
        (Progress("a", 200, 1100), None),
        (Progress("a", 100, 1000), None),
        (Progress("a", 50, 500), None),  # a new attempt
        (Progress("b", 200, 1000), None),
    ],
)
def test_estimate_requires_shrinking_work(later: Progress, remaining_ms: int | None) -> None:
    estimator = Estimator()
    assert estimator.estimate(Progress("a", 100, 1000), now=0).remaining_ms is None
    assert estimator.estimate(later, now=10).remaining_ms == remaining_ms


def test_estimate_forgets_a_fast_start() -> None:
    estimator = Estimator()
    estimator.estimate(Progress("a", 0, 10_000), now=0)
    estimates = [estimator.estimate(Progress("a", 9000 + now, 10_000), now=now) for now in range(1, 401)]
    assert estimates[-1].remaining_ms == 600_000


def test_absurd_total_from_a_peer_yields_no_estimate() -> None:
    estimator = Estimator()
    estimator.estimate(Progress("a", 0, 2**63), now=0)
    assert estimator.estimate(Progress("a", 1, 2**63), now=10).remaining_ms is None


def test_short_runs_print_nothing() -> None:
    assert displayed(Terminal(), {0.1: Progress("a", 1, 2), 0.4: Progress("b")}) == ""
    assert displayed(StringIO(), {1: Progress("a", 1, 2), 29: Progress("b")}) == ""


def test_a_pipe_receives_occasional_lines_and_each_new_phase() -> None:
    reports = {float(now): Progress("copying", now, 100_000) for now in range(70)} | {70.0: Progress("checking")}
    assert displayed(StringIO(), reports).splitlines() == [
        "copying: 30 of 100,000 records (0%), about 1d 3h left",
        "copying: 60 of 100,000 records (0%), about 1d 3h left",
        "checking ...",
    ]


def test_a_terminal_line_is_overwritten_and_cleared() -> None:
    assert displayed(Terminal(), {1: Progress("a", 1, 2, ""), 2: Progress("b")}) == "\ra: 50%\rb ... \r     \r"


@pytest.mark.parametrize(
    ("setting", "json", "is_shown"),
    [("", False, True), ("", True, False), ("always", True, True), ("never", False, False)],
)
def test_progress_never_goes_to_standard_output(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], setting: str, *, json: bool, is_shown: bool
) -> None:
    monkeypatch.setenv("REPLICAD_PROGRESS", setting)
    monkeypatch.setattr(progress_line, "PLAIN_INTERVAL_S", 0)
    Output(Session(json=json)).progress_line().fraction("searching")(0.5)
    assert tuple(capsys.readouterr()) == ("", "searching: 50%\n" if is_shown else "")


def test_an_invalid_setting_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("REPLICAD_PROGRESS", "off")
    assert main(["doctor", "--config", str(tmp_path / "replicad.yaml")]) == ExitCode.USAGE
    assert "REPLICAD_PROGRESS must be `always`, `never` or unset, not 'off'" in capsys.readouterr().err


@pytest.mark.parametrize(
    "statement",
    ["ProgressLine(sys.stderr, clock=iter([0, 60]).__next__).fraction('scrub')(0.5)", "Output(Session()).note('text')"],
)
def test_unwritable_standard_error_does_not_change_the_exit_code(statement: str) -> None:
    program = f"import sys; from replicad.cli.output import Output, ProgressLine, Session; {statement}"
    with Path("/dev/full").open("w") as full:
        result = subprocess.run([sys.executable, "-E", "-c", program], stderr=full, check=False)
    assert result.returncode == 0
