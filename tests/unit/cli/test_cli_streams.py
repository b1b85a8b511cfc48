"""Tests for --stream and REPLICAD_STREAM that do not require a cluster."""

import click
import pytest

from replicad.cli.errors import post_failure
from replicad.cli.lines import counting_ids
from replicad.cli.main import main
from replicad.errors import OutcomeUnknown

COMMANDS = ["post x", "outcome x", "receipt x", "list", "tail", "count", "fields", "consume x --exec true"]


@pytest.mark.parametrize("command", COMMANDS)
def test_an_empty_stream_is_an_error(
    command: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([*command.split(), "--stream", ""]) == 2
    assert "'--stream': '' is not" in capsys.readouterr().err
    monkeypatch.setenv("REPLICAD_STREAM", "")
    assert main(command.split()) == 2
    assert "REPLICAD_STREAM: '' is not" in capsys.readouterr().err


def test_a_post_takes_only_one_stream() -> None:
    assert main(["post", "x", "--stream", "billing", "--stream", "hr"]) == 2


def test_lines_are_resumed_only_in_their_stream() -> None:
    ids = counting_ids(None, stream="billing")
    assert counting_ids(ids.of(5), stream="billing").of(2) == ids.of(6)
    for stream in ("", "hr"):
        with pytest.raises(click.UsageError, match="--stream"):
            counting_ids(ids.first, stream=stream)


def test_a_remedy_does_not_look_in_the_stream_of_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REPLICAD_STREAM", "billing")
    assert "outcome hr:7 --stream hr`," in post_failure(OutcomeUnknown("lost"), message_id="hr:7").remedy
