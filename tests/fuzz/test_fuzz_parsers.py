"""Short fuzzing runs: replay the corpus, then run Hypothesis, the built-in mutator and atheris for a few seconds."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.fuzz import campaign
from tests.fuzz.mutate import mutate, read_fields, write_fields
from tests.fuzz.registry import CORPUS, FindingError, Target, strict
from tests.fuzz.targets import TARGETS

SEED = 20_261_125
PLAIN_S = 0.15  # a target: 30 of them are a few seconds
PLAIN_EXECUTIONS = 2000
GUIDED = ("wire.post_frame", "core.checked_batch")  # what strangers reach first; `make fuzz` runs all

CASES = [
    pytest.param(target, path, id=f"{name}-{path.name}") for name, target in TARGETS.items() for path in target.kept()
]


def test_the_corpus_is_small_and_belongs_to_targets() -> None:
    directories = [path for path in CORPUS.iterdir() if path.is_dir()]
    assert {path.name for path in directories} <= set(TARGETS)
    for directory in directories:
        files = list(directory.iterdir())
        assert all(path.stat().st_size <= TARGETS[directory.name].max_bytes for path in files)
        assert len(files) <= 2 * campaign.MAX_KEPT


@pytest.mark.parametrize(("target", "path"), CASES)
def test_corpus_inputs_raise_only_documented_errors(target: Target, path: Path) -> None:
    with strict():
        target.run(path.read_bytes())


@pytest.mark.parametrize("name", TARGETS)
def test_seeds_and_their_mutations_raise_only_documented_errors(name: str) -> None:
    target = TARGETS[name]
    with strict():
        accepted = sum(target.run(data) for data in target.seeds())
    assert accepted, "not one seed is a good input: mutations of them reach nothing"
    outcome = campaign.run_plain(target, seconds=PLAIN_S, seed=SEED, executions=PLAIN_EXECUTIONS)
    assert not outcome.findings
    assert outcome.executions


@given(data=st.data())
def test_hypothesis_inputs_raise_only_documented_errors(data: st.DataObject) -> None:
    fast = [target for name, target in TARGETS.items() if not name.startswith("disk.")]
    target = data.draw(st.sampled_from(fast), label="target")
    given_bytes = data.draw(st.binary(max_size=200) | st.sampled_from(target.inputs()), label="bytes")
    at = data.draw(st.integers(0, len(given_bytes)), label="at")
    edit = data.draw(st.binary(max_size=8), label="put in")
    with strict():
        target.run((given_bytes[:at] + edit + given_bytes[at + len(edit) :])[: target.max_bytes])


@pytest.mark.skipif(not campaign.has_atheris(), reason="atheris has no wheel for this Python or machine")
@pytest.mark.parametrize("name", GUIDED)
def test_a_second_of_atheris_finds_nothing(name: str) -> None:
    outcome = campaign.run(TARGETS[name], seconds=1, seed=SEED, guided=True)
    assert not outcome.findings
    assert outcome.executions > 1000


# --- the harness itself -------------------------------------------------------------------------------------------


def _with_a_bug(data: bytes) -> None:
    """Raise an undocumented error for one in some thousands of unguided inputs."""
    fields = read_fields(data) or []
    if any(number == 3 and content == b"\x80\x01" for number, _, content in fields):
        raise KeyError("a bug")
    raise ValueError("refused")


BUGGY = Target("with_a_bug", _with_a_bug, (ValueError,), (), lambda: [write_fields([(3, 0, b"\x05"), (4, 2, b"x")])])


def test_a_bug_is_found_by_mutation_saved_and_replayed_by_its_seed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(campaign, "FOUND", tmp_path)
    monkeypatch.setattr(campaign, "ROOT", tmp_path)
    runs = [campaign.run_plain(BUGGY, seconds=30, seed=7) for _ in range(2)]
    assert runs[0].executions == runs[1].executions
    assert "KeyError" in runs[0].findings[0]
    (kept,) = (tmp_path / "with_a_bug").iterdir()
    with pytest.raises(FindingError, match="KeyError"):
        BUGGY.run(kept.read_bytes())


def test_a_warning_and_a_slow_input_are_findings() -> None:
    import time  # noqa: PLC0415
    import warnings  # noqa: PLC0415

    def busy(data: bytes) -> None:
        until = time.process_time() + 1.1
        while time.process_time() < until:
            pass

    noisy = Target("noisy", lambda data: warnings.warn("not all data was converted", RuntimeWarning, 1), (), ())
    with strict(), pytest.raises(FindingError, match="RuntimeWarning"):
        noisy.run(b"")
    with pytest.raises(FindingError, match=r"took \d+\.\d s"):
        Target("busy", busy, (), ()).run(b"")


def test_the_mutator_round_trips_fields_and_is_deterministic() -> None:
    for name in ("wire.post_frame", "wire.master_frame", "wire.records"):
        for data in TARGETS[name].seeds():
            fields = read_fields(data)
            assert fields
            assert write_fields(fields) == data
            assert mutate(data, random.Random(3)) == mutate(data, random.Random(3))
    assert read_fields(b"\xff") is None
