"""Tests for parsing and validating CLI option values."""

import json
from datetime import UTC, datetime, timedelta

import click
import pytest

from replicad.cli.main import main
from replicad.cli.options import duration, offset, size, timestamp, wants_json, write_concern
from replicad.cli.post import command


@pytest.mark.parametrize(
    ("text", "seconds"), [("5s", 5.0), ("500ms", 0.5), ("2m", 120.0), ("1h", 3600.0), ("5", 5.0), ("0.25", 0.25)]
)
def test_a_duration_takes_a_unit_and_defaults_to_seconds(text: str, seconds: float) -> None:
    assert duration(text) == seconds


@pytest.mark.parametrize("text", ["", "5 sec", "-1s", "5d", "0s", "25h", "1e9", "nan", "\u0665s"])
def test_invalid_duration_is_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter):
        duration(text)


@pytest.mark.parametrize(
    ("text", "ms"),
    [
        ("1970-01-01T00:00:01Z", 1000),
        ("1970-01-01T00:00:01", 1000),
        ("1970-01-01T01:00:01.5+01:00", 1500),
        ("1970-01-02", 86_400_000),
        ("1700000000123", 1_700_000_000_123),
        ("2023-11-14T22:13:20.123Z", 1_700_000_000_123),
        ("1700000000", 1_700_000_000_000),
        ("@1700000000.5", 1_700_000_000_500),
        ("19700102", 86_400_000),
        ("19700101T000001Z", 1000),
        ("1970-01-01 00:01 UTC", 60_000),
        ("1970-01-01t00:00:01z", 1000),
        ("1970-01-01 01:00:01 +0100", 1000),
        ("1970-01-01T01:00:01,500000000+01:00", 1500),
        ("1970-01-01T01:00:01 01:00", 1000),  # from a URL
        ("1970-01-01T00:00:00-01:00", 3_600_000),
    ],
)
def test_a_time_is_iso_8601_with_utc_as_default_or_unix_time(text: str, ms: int) -> None:
    assert timestamp(text).timestamp() == ms / 1000


@pytest.mark.parametrize(
    ("text", "age_s"), [("now", 0), ("90s", 90), ("-30m", 1800), ("1.5h", 5400), ("2h ago", 7200), ("7d", 604_800)]
)
def test_a_duration_is_an_age(text: str, age_s: int) -> None:
    before, time, after = datetime.now(UTC), timestamp(text), datetime.now(UTC)
    assert before <= time + timedelta(seconds=age_s) <= after


@pytest.mark.parametrize(
    "text",
    [
        *("", "recently", "1969-12-31", "2026-13-01", "2026-01-31+01:00", "12:00", "2M", "9999999999999w"),
        *("0", "-5", "3600", "2026", "170000000", "202601311200", "20260131120000", "1700000000123456"),
    ],
)
def test_invalid_time_is_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter):
        timestamp(text)


@pytest.mark.parametrize(("text", "number"), [("0", 0), ("12", 12), (str((1 << 63) - 1), (1 << 63) - 1)])
def test_a_valid_offset_is_accepted(text: str, number: int) -> None:
    assert offset(text) == number


@pytest.mark.parametrize("text", ["", "-1", "1.5", "x", str(1 << 63), "\u0663", "1_000"])
def test_invalid_offset_is_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter):
        offset(text)


@pytest.mark.parametrize("text", ["1", "3", "31", "majority", "all"])
def test_a_valid_write_concern_is_passed_unchanged(text: str) -> None:
    assert write_concern(text) == text


@pytest.mark.parametrize("text", ["0", "-1", "most", "", "1.0", "99999"])
def test_invalid_write_concern_is_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter):
        write_concern(text)


def test_a_header_is_split_at_its_first_equals_sign() -> None:
    context = command.make_context("post", ["--header", "k=v=w", "--header", "j=", "text"])
    assert context.params["headers"] == {"k": "v=w", "j": ""}


@pytest.mark.parametrize("text", ["k", "=v", "", "k=\udcff"])
def test_invalid_header_is_rejected(text: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--address", "127.0.0.1:1", "post", "--header", text, "text"]) == 2


@pytest.mark.parametrize(("text", "size_bytes"), [("100", 100), ("100B", 100), ("1KiB", 1024), ("64MiB", 64 << 20)])
def test_a_size_takes_a_unit_and_defaults_to_bytes(text: str, size_bytes: int) -> None:
    assert size(text) == size_bytes


@pytest.mark.parametrize("text", ["0", "-1", "1kB", "65MiB", "x"])
def test_invalid_size_is_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter):
        size(text)


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["--output", "json", "list"], True),
        (["list", "--output=json"], True),
        (["--output", "json", "list", "--output", "text"], False),
        (["post", "--", "--output=json"], False),
        (["list"], False),
        (["list", "--output"], False),
    ],
)
def test_the_format_option_is_parsed_first(arguments: list[str], expected: bool) -> None:
    assert wants_json(arguments) is expected


@pytest.mark.parametrize(
    "arguments",
    [
        ["--output", "json", "list", "--from", "x"],
        ["list", "--output", "json", "--from", "x"],
        ["list", "--from", "x", "--output=json"],
    ],
)
def test_a_usage_error_is_one_json_object_however_json_is_requested(
    arguments: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(arguments) == 2
    out, err = capsys.readouterr()
    assert out == ""
    error = json.loads(err)
    assert (error["name"], error["code"], error["applied"]) == ("USAGE", None, "-")
    assert "'x' is not an offset" in error["message"]
    assert error["remedy"] == "replicad-cli list --help"


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["frobnicate"], "No such command"),
        (["list", "--frobnicate"], "No such option"),
        (["status", "extra"], "unexpected extra argument"),
        (["list", "--from", "9" * 23], "is not an offset; use a number from 0 to 9223372036854775807"),
        (["tokens", "create", "x", "--expires", "99999999d"], "400d or 7y, up to 100y"),
        (["list", "--level", "dirty"], "'dirty' is not one of"),
        (["tail", "--level", "linearizable"], "'linearizable' is not one of"),
        (["tail", "--from", "start"], "'start' is not an offset"),
        (["outcome"], "Missing argument 'ID'"),
        (["keys"], "Missing command"),
        (["--output", "text"], "Missing command"),
        (["--address", "nowhere", "status"], "--address: address 'nowhere' is not HOST:PORT"),
        (["--address", "", "status"], "--address: no node address specified"),
        (["tail", "--from", "last"], "'last' is not an offset or end; use a number from 0 to"),
        (["switchover", "--to", ""], "'--to': the name is empty; specify a node name or omit --to"),
        (["keys", "generate", "n1", "--out", ""], "'--out': the path is empty"),
        (["keys", "generate", "n1", "--out", "none/"], "'--out': the directory none/ does not exist"),
        (["backup", "--config", "c", "--out", "none/"], "'--out': the directory none/ does not exist"),
        (["backup", "--config", "c", "--out", "none/b"], "'--out': none/b: the directory /"),
        (["backup", "--config", "c", "--out", "b", "--checkpoint-out", "none/c"], "none/c: the directory /"),
        (["backup", "--config", "c", "--out", "b", "--checkpoint-out", "."], "'.' is a directory"),
        (["post", "--receipt", "none/receipt", "x"], "'--receipt': none/receipt: the directory /"),
        (["erase", "x", "--reason", "r", "--file", "none/orders"], "'--file': none/orders: the directory /"),
        (["checkpoint", "--policy", "p", "--state", "none/state"], "'--state': none/state: the directory /"),
        (["receipt", "id", "--payload-out", "none/payload"], "'--payload-out': none/payload: the directory /"),
        (["keys", "generate-fernet", "--out", ""], "'--out': the path is empty"),
        (["backup", "--config", ""], "'--config': the path is empty"),
        (["backup", "--config", "c", "--out", ""], "'--out': the path is empty"),
        (["tokens", "list", "--file", ""], "'--file': the path is empty"),
        (["pki", "init", "--dir", ""], "'--dir': the path is empty"),
        (["post", "--fernet-key-file", "", "x"], "'--fernet-key-file': the path is empty"),
        (["verify", ""], "the path is empty"),
        (["restore", ""], "the path is empty"),
        (["--address", "host:65536", "status"], "--address: address 'host:65536' is not HOST:PORT with a port from 1"),
        (["post", "-w", "most", "x"], "'most' is not a valid write concern; use a number (1 or more), majority or all"),
        (["post", "--header", "k=1", "--header", "k=2", "x"], "duplicate key 'k'"),
        (["post", "--lines", "text"], "--lines, which reads standard input"),
        (["verify"], "missing data directory"),
        (["verify", "data"], "missing public keys"),
        (["verify", "data", "--cluster", "c"], "missing public keys"),
        (["verify", "data", "--cluster", "c", "--key", "foo"], "--key number 1: "),
        (["verify", "--config", "f", "--cluster", "c"], "omit --key and --cluster"),
        (["tokens", "create", "x", "--file", "f"], "Choose from: reader, writer, admin, monitor, node\n"),
        (["completion", "tcsh"], "'tcsh' is not one of"),
    ],
)
def test_a_usage_error_prints_a_message_and_exits_with_2(
    arguments: list[str], told: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(arguments) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert told in err
    assert "--help" in err


def test_an_invalid_address_in_the_environment_names_its_source(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REPLICAD_ADDRESS", "nowhere")
    assert main(["status"]) == 2
    assert "REPLICAD_ADDRESS: address 'nowhere' is not HOST:PORT" in capsys.readouterr().err


def test_an_invalid_token_is_reported_but_not_shown(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AUTH_TOKEN", "secret\n")
    assert main(["list"]) == 2
    err = capsys.readouterr().err
    assert "AUTH_TOKEN" in err
    assert "secret" not in err
