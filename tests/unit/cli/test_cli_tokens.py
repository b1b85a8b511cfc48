"""Tests for the ``replicad-cli tokens`` commands."""

import json
import re
from pathlib import Path

import pytest
import yaml

from replicad.cli.main import main
from replicad.security import tokens_file
from replicad.security.roles import hash_of


@pytest.mark.parametrize("step", ["create", "list", "revoke"])
def test_help_names_every_json_field(step: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file, json_output = str(tmp_path / "tokens.yaml"), ["--output", "json"]
    arguments = {"create": ["other", "--role", "reader"], "list": [], "revoke": ["shop", "--all"]}[step]
    assert main(["tokens", "create", "shop", "--role", "writer", "--file", file]) == 0
    capsys.readouterr()
    assert main(["tokens", step, *arguments, "--file", file, *json_output]) == 0
    fields = json.loads(capsys.readouterr().out)
    assert main(["tokens", step, "--help"]) == 0
    [listed] = re.findall(r"JSON fields: ([^.]*)\.", capsys.readouterr().out)
    assert sorted(re.split(r",\s+", listed)) == sorted(fields)


def test_without_a_file_the_entry_for_the_inventory_is_printed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["tokens", "create", "no", "--role", "writer", "--expires", "9d", "--rate-bytes", "1MiB"]) == 0
    token, note = capsys.readouterr()
    entries = yaml.safe_load(note.partition("\n")[2])["replicad_tokens"]
    (file := tmp_path / "tokens.yaml").touch(0o600)
    file.write_text(yaml.safe_dump({"principals": entries}))
    [principal] = tokens_file.load(file)
    assert (principal.name, principal.hash, principal.rate_bytes) == ("no", hash_of(token.strip()), 1 << 20)
    assert principal.expires_at
    assert token.strip() not in note


def create(file: Path, *options: str) -> int:
    return main(["tokens", "create", "anna", "--role", "reader", "--file", str(file), *options])


def limits_in(file: Path) -> list[str]:
    return [str(principal.streams) for principal in tokens_file.load(file)]


def test_no_further_token_of_a_name_loses_its_limit_silently(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "tokens.yaml"
    assert create(file, "--stream", "hr", "--stream", "tenant.*") == 0
    notes = capsys.readouterr().err
    assert "count --stream hr --stream 'tenant.*' --by @author" in notes
    assert create(file) == 0
    assert create(file, "--role", "admin") == 2
    assert create(file, "--all-streams") == 0
    assert (
        "can access all streams, but another token for anna can access the streams hr, tenant.*"
        in capsys.readouterr().err
    )
    assert create(file) == 2
    assert limits_in(file) == ["hr, tenant.*", "hr, tenant.*", "all"]

    assert main(["tokens", "list", "--file", str(file)]) == 0
    column = [line.split()[2] for line in capsys.readouterr().out.splitlines()]
    assert column == ["STREAMS", "hr,tenant.*", "hr,tenant.*", "(all)"]
    assert main(["tokens", "revoke", "anna", "--file", str(file)]) == 0
    assert "the remaining token for anna can access all streams" in capsys.readouterr().err


def test_a_rewritten_file_keeps_streams_that_yaml_could_misread(tmp_path: Path) -> None:
    streams = ["-", "---", "...", "007", "1.*", "a...", "no", "null"]
    entry = {"name": "bo", "roles": ["reader"], "hash": hash_of("bo"), "streams": streams}
    file = tmp_path / "tokens.yaml"
    file.touch(0o600)
    file.write_text(json.dumps({"principals": [entry]}))  # no entry can be appended to this layout
    assert create(file) == 0
    assert limits_in(file) == [", ".join(streams), "all"]


@pytest.mark.parametrize("options", [[""], ["*"], ["replicad"], ["hr", "--all-streams"], ["hr", "--role", "monitor"]])
def test_an_invalid_limit_gives_no_token(options: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["tokens", "create", "anna", "--role", "reader", "--stream", *options]) == 2
    assert not capsys.readouterr().out


def test_the_entry_for_the_inventory_has_the_streams(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["tokens", "create", "anna", "--role", "reader", "--stream", "no"]) == 0
    [entry] = yaml.safe_load(capsys.readouterr().err.partition("\nreplicad_tokens:")[2])
    assert entry["streams"] == ["no"]


def test_a_rotated_token_inherits_the_burst_and_the_exemption(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    create = ["tokens", "create", "kube", "--role", "writer", "--file", str(file)]
    assert main([*create, "--burst", "2d"]) == 2
    assert main([*create, "--burst", "10m", "--unrestrained", "--intermittent"]) == 0
    assert main(create) == 0
    limits = [(entry.burst_s, entry.unrestrained, entry.intermittent) for entry in tokens_file.load(file)]
    assert limits == [(600, True, True)] * 2
