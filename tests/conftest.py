"""Settings for all tests: their order, time limit and distribution over processes, and the Hypothesis profiles."""

import gc
import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import replicad.client  # noqa: F401 - must precede grpc, whose fork handlers can crash a test that starts a process

HERE = Path(__file__).parent

# Background jobs and `nohup` ignore these signals, and programs inherit that: those that tests start would not react to
# them. A handler that does nothing has the same effect on this process, and is not inherited.
for number in (signal.SIGINT, signal.SIGHUP):
    if signal.getsignal(number) == signal.SIG_IGN:
        signal.signal(number, lambda *_: None)

with suppress(ImportError):  # package builds run the tests that need no Hypothesis, without it
    from hypothesis import HealthCheck, settings

    # Deterministic, so that a run fails only if a commit broke something. Nothing here depends on the machine's speed.
    steady = settings(
        derandomize=True,
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture],
    )
    settings.register_profile("quick", steady, max_examples=30, stateful_step_count=20)
    settings.register_profile("thorough", steady, max_examples=400, stateful_step_count=30)
    settings.load_profile("quick")  # the option --hypothesis-profile=thorough takes the other one

#: Long tests first, so that all processors end together. Directories that are named nowhere come behind these.
EARLY = ("smoke", "simulation", "property", "unit")
CLUSTERS = ("smoke", "integration", "faults", "third_party")
PACKAGING, RELEASES = "packaging", ("bookworm", "trixie")

#: Ends a quick test that hangs. A test that needs more than 4 s on an idle machine has a `timeout` mark.
QUICK_TIMEOUT_S = 60
#: These tests wait for nothing, and compute for up to 15 s: a slow or busy machine needs more than a minute for that.
COMPUTING = ("simulation", "property")
COMPUTING_TIMEOUT_S = 240


@pytest.fixture
def full_wal() -> None:
    """Let stores enlarge their WAL as those of a node do. Use it to test the WAL, damaged pages or a full disk."""


@pytest.fixture(autouse=True)
def _small_wal(request: pytest.FixtureRequest) -> Iterator[None]:
    """Spare unit and property tests the 16 MiB that a store writes when it opens, unless they use `full_wal`."""
    directory = request.path.relative_to(HERE).parts[0]
    with pytest.MonkeyPatch.context() as patch:
        if directory in ("unit", "property") and "full_wal" not in request.fixturenames:
            patch.setattr("replicad.storage.sqlite.database.grow_wal", lambda *_, **__: 0)
        yield


def _rank(item: pytest.Item) -> int:
    directory = item.path.relative_to(HERE).parts[0]
    if directory == PACKAGING:
        return 0  # alone, and in the alphabet's order: see tests/packaging/conftest.py
    if directory in EARLY:
        return EARLY.index(directory)
    return len(EARLY) + 1 if directory in CLUSTERS else len(EARLY)


def _is_quick(item: pytest.Item) -> bool:
    """Return whether the test runs as it does in `make test` or `make test-simulation`."""
    if item.get_closest_marker("slow") or item.config.getoption("hypothesis_profile", None) == "thorough":
        return False
    paths = [*item.config.getini("testpaths"), "tests/simulation"]
    return any(item.path.is_relative_to(HERE.parent / path) for path in paths)


@pytest.hookimpl(hookwrapper=True)
def pytest_collection() -> Iterator[None]:
    """Keep the garbage collector away from the collected modules and tests: they are many, and all of them stay."""
    gc.disable()
    yield
    gc.freeze()
    gc.enable()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    items.sort(key=_rank)  # a stable sort: within a directory the order stays
    if config.getoption("timeout") is None:
        for item in items:
            if _is_quick(item) and not item.get_closest_marker("timeout"):
                computes = item.path.relative_to(HERE).parts[0] in COMPUTING
                item.add_marker(pytest.mark.timeout(COMPUTING_TIMEOUT_S if computes else QUICK_TIMEOUT_S))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """One process for each usable processor. The quick suite gets one more: it waits for a fifth of its time."""
    processors = len(os.sched_getaffinity(0))
    is_quick_suite = not config.getoption("file_or_dir")
    return processors + 1 if is_quick_suite else processors


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> object:
    """With ``-n``: the cluster and packaging tests of a module are one piece of work, all packaging tests of a release
    are one, and every other test is one."""
    from xdist.scheduler import LoadScopeScheduling  # noqa: PLC0415 - there only where this hook is called

    class Pieces(LoadScopeScheduling):  # type: ignore[misc] # xdist has no types
        def _split_scope(self, nodeid: str) -> str:
            if nodeid.startswith(f"{HERE.name}/{PACKAGING}/"):  # a lab for each release, two at a time
                return next((name for name in RELEASES if name in nodeid), nodeid.partition("::")[0])
            of_cluster = nodeid.startswith(tuple(f"{HERE.name}/{name}/" for name in CLUSTERS))
            return nodeid.partition("::")[0] if of_cluster else nodeid

        def _reschedule(self, node: object) -> None:
            # Forget finished pieces: xdist looks through all pieces after each test, which takes quadratic time.
            pieces = self.assigned_work[node]
            self.assigned_work[node] = {name: tests for name, tests in pieces.items() if not all(tests.values())}
            super()._reschedule(node)

    config.option.loadscopereorder = False  # it would take the piece of many tests first
    return Pieces(config, log)
