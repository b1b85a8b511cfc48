from __future__ import annotations

import re
from pathlib import Path

import pytest

from replicad.errors import ConfigError
from replicad.rules.file import load_rules
from tests.support.programs import ROOT


def saved(tmp_path: Path, content: str | bytes) -> Path:
    path = tmp_path / "rules.yaml"
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return path


def guide_example() -> str:
    return str(re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/use/alerts.md").read_text(), re.DOTALL)[0])


def test_example_in_the_guide_is_valid_however_it_is_saved(tmp_path: Path) -> None:
    file = load_rules(saved(tmp_path, guide_example()))
    assert [rule.quiet_s for rule in file.rules] == [0, 3600, 0, 0, 0]
    assert {rule.notify for rule in file.rules} == {("SLACK_URL",)}
    assert load_rules(saved(tmp_path, guide_example().replace("\n", "\r\n").encode("utf-8-sig"))) == file


@pytest.mark.parametrize(
    ("definition", "key"),
    [
        ("{}", "query"),
        ("{query: 'a AND'}", "query"),
        ("{query: 'a) OR (b'}", "query"),
        (f"{{query: {'a' * 3000}}}", "query"),
        ("{qeury: a}", "qeury"),
        ("{query: a, above: 5}", "within"),
        ("{query: a, above: 5, within: 10}", "within"),
        ("{query: a, above: many, within: 10m}", "above"),
        ("{query: a, within: 10m}", "within"),
        ("{query: a, new: 30d}", "by"),
        ("{query: a, new: 30d, by: 'a, b'}", "by"),
        ("{query: a, new: 30d, by: [a, b, c, d]}", "by"),
        ("{query: a, new: 30d, by: a, silent: 1h}", "silent"),
        ("{query: a, by: [a]}", "by"),
        ("{query: a, severity: high}", "severity"),
        ("{query: a, stream: replicad-alerts}", "stream"),
        ("{query: a, stream: []}", "stream"),
        ("{query: a, notify: ['slack://SECRET']}", "notify"),
    ],
)
def test_error_names_the_rule_and_the_key_and_spares_the_others(tmp_path: Path, definition: str, key: str) -> None:
    path = saved(tmp_path, f"rules:\n  good: {{query: a}}\n  bad: {definition}\n")
    with pytest.raises(ConfigError, match=rf"rules.yaml:3: rules.bad.{key}: ") as error:
        load_rules(path)
    file = load_rules(path, tolerates_invalid=True)
    assert ([rule.name for rule in file.rules], list(file.invalid)) == (["good"], ["bad"])
    assert "SECRET" not in f"{error.value} {file}"


@pytest.mark.parametrize(
    "content",
    [
        "",
        "rules: []",
        "rules: {A b: {query: a}}",
        "rules: {a: {query: a}, a: {query: b}}",
        "a: {query: a}",
        b"\xff\xfe",
    ],
)
def test_file_that_is_wrong_as_a_whole_is_never_tolerated(tmp_path: Path, content: str | bytes) -> None:
    with pytest.raises(ConfigError, match=r"rules.yaml:1"):
        load_rules(saved(tmp_path, content), tolerates_invalid=True)


def test_rule_can_opt_out_of_the_default_destinations(tmp_path: Path) -> None:
    file = load_rules(saved(tmp_path, "notify: A\nrules: {a: {query: a, notify: []}, b: {query: a, notify: B}}"))
    assert ([rule.notify for rule in file.rules], file.destinations) == ([(), ("B",)], ["A", "B"])
