"""Tests for long waits, which are resumed as the action plugin resumes them."""

from __future__ import annotations

import json
import math
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.unit.ansible.collection import plugin
from tests.unit.ansible.test_ansible_modules import HEALTHY, ModuleError, Played, hosts, node, row

waiting = plugin("module_utils.waiting")


class Controller:
    """Resumes a module until it ends. Each pause takes a simulated minute."""

    def __init__(self) -> None:
        self.now = 0.0
        self.lines: list[str] = []

    def sleep(self, _seconds: float) -> None:
        self.now += 60

    def run(self, module: Callable[..., Any]) -> Any:
        resume = None
        while True:
            try:
                return module(resume=resume)
            except hosts.StillWaiting as still:
                self.lines.append(str(still))
                resume = json.loads(json.dumps(still.state))


@pytest.fixture
def controller(monkeypatch: pytest.MonkeyPatch) -> Controller:
    controller = Controller()
    waiter = partial(waiting.Waiter, clock=lambda: controller.now, sleep=controller.sleep)
    monkeypatch.setattr(plugin("modules.node"), "Waiter", waiter)
    return controller


def behind(size: int, lag: int) -> list[Any]:
    return [row(1), row(2, in_sync=False, size=size, lag=lag), row(3)]


@pytest.mark.parametrize(("state", "command"), [("restarted", "restart"), ("master", "switchover")])
def test_long_catch_up_succeeds_and_acts_once(tmp_path: Path, controller: Controller, state: str, command: str) -> None:
    host = Played(tmp_path, *(behind(size, 500 - size) for size in range(500)), HEALTHY)
    assert controller.run(partial(node, host, "n2", state=state))["changed"]
    assert host.changes == [command]
    assert controller.now > 2 * 3600
    assert controller.lines[0] == "waiting for catch-up: n2 is 498 records behind"


@pytest.mark.parametrize(
    "statuses",
    [
        pytest.param([behind(5, 5)] * 100, id="stalled"),
        pytest.param([behind(5, 5), behind(1, 9)] * 50, id="starting over"),
        pytest.param([behind(size, 5 + size) for size in range(100)], id="slower than the posts"),
        pytest.param([behind(5, 5)] * 2 + [[row(2, in_sync=False)]] * 100, id="master lost"),
    ],
)
def test_catch_up_without_progress_times_out(tmp_path: Path, controller: Controller, statuses: list[Any]) -> None:
    with pytest.raises(ModuleError, match="not in sync"):
        controller.run(partial(node, Played(tmp_path, *statuses, HEALTHY), "n2"))
    assert 600 <= controller.now < 900


def test_restart_waits_for_a_voter_that_is_catching_up(tmp_path: Path, controller: Controller) -> None:
    statuses = ([*behind(size, 100 - size)[:2], row(3, can_restart=False)] for size in range(100))
    host = Played(tmp_path, *statuses, HEALTHY)
    controller.run(partial(node, host, "n3", state="restarted", majority="required"))
    assert host.changes == ["restart"]
    assert host.statuses == [HEALTHY]


def test_background_command_outlives_the_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "run").mkdir()
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    argv = ["sh", "-c", 'echo halfway >&2; cat "$GATE"; exit 3']
    run = partial(
        plugin("module_utils.background").run_in_background,
        hosts.Host(root=tmp_path),
        argv=argv,
        env={"GATE": str(gate)},
    )
    monkeypatch.setattr(waiting, "SLICE_S", 0)
    monkeypatch.setattr(waiting, "RESUMED_POLL_S", 0.01)
    with pytest.raises(hosts.StillWaiting) as first:
        run(waiting.Waiter())
    with gate.open("w") as writer:
        with pytest.raises(hosts.StillWaiting, match="halfway"):
            run(waiting.Waiter(first.value.state))
        writer.write("result")
    result = run(waiting.Waiter(first.value.state, slice_s=math.inf))
    assert (result.returncode, result.stdout) == (3, "result")
    assert run(waiting.Waiter(first.value.state)).stdout == "result"  # as after a lost response
    job = Path(first.value.state["job"])
    os.utime(job / "exit_code", (0, 0))
    run(waiting.Waiter(slice_s=math.inf), argv=["true"])
    assert not job.exists()
