"""Test that every error maps to a message, a JSON object and an exit code."""

import errno
import json
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from replicad.cli.consumers import consumer_remedies
from replicad.cli.errors import EXIT_CODES, Failure, expected_failure, post_failure, service_failure, unexpected_failure
from replicad.cli.main import cli, main
from replicad.errors import (
    SERVICE_ERRORS,
    Applied,
    BadRequest,
    ConfigError,
    CorruptionError,
    DataDirectoryError,
    ErrorVariant,
    ExitCode,
    Forbidden,
    IdConflict,
    InvariantError,
    KeyFileError,
    NotFound,
    NotMaster,
    OutcomeUnknown,
    PeerError,
    RateLimited,
    ReplicadError,
    ServiceError,
    TooLarge,
    Unauthorized,
    Unavailable,
    WriteConcernTimeout,
)

SPLIT = "split the message, or raise limits.payload in every node's config (maximum: 64MiB)"


def test_every_exit_code_is_documented() -> None:
    assert set(EXIT_CODES) == {*map(int, ExitCode), 130, 141, 143}


def test_read_that_hits_corrupt_records_reports_where_to_resume() -> None:
    assert service_failure(Unavailable("offsets 3 to 8 can't be read", offset=9)).remedy.endswith("--from 9")


@pytest.mark.parametrize("kind", SERVICE_ERRORS.values(), ids=lambda kind: kind.name)
def test_every_service_error_has_its_own_codes(kind: type[ServiceError]) -> None:
    failure = post_failure(kind("what happened"), message_id="x")
    told = json.loads(failure.as_json())
    assert (told["code"], told["name"], told["applied"]) == (kind.code, kind.name, kind.applied.value)
    assert told["message"] == "what happened"
    assert told["id"] == "x"
    assert failure.exit_code == told["exit_code"] == kind.exit_code
    assert f"what happened ({kind.code} {kind.name})" in failure.as_text()


@pytest.mark.parametrize(
    ("error", "exit_code"),
    [
        (ConfigError(["a: 1", "b: 2"]), 3),
        (KeyFileError("no key"), 3),
        (DataDirectoryError("in use"), 3),
        (CorruptionError("no database"), 11),
        (PeerError("gap", "a record is missing"), 1),
    ],
)
def test_local_errors_have_a_name_and_no_code(error: ReplicadError, exit_code: int) -> None:
    failure = expected_failure(error)
    assert failure is not None
    told = json.loads(failure.as_json())
    assert (told["code"], told["name"], told["applied"]) == (None, ExitCode(exit_code).name, "-")
    assert failure.exit_code == exit_code
    assert str(error) in failure.as_text()


def test_a_read_error_has_no_applied_field() -> None:
    failure = expected_failure(Unavailable("nobody there"))
    assert failure is not None
    assert failure.applied is Applied.NOT_A_POST
    assert "applied" not in failure.as_text()


def test_a_timed_out_post_reports_its_offset_and_how_to_wait_for_it() -> None:
    failure = post_failure(WriteConcernTimeout("too late", offset=12, nodes=2), message_id="x")
    assert failure.as_text() == (
        "error: too late (504 WRITE_CONCERN_TIMEOUT)\n"
        "applied: yes, at offset 12, on 2 nodes\n"
        "try: replication continues, but the message can be lost until it reaches a majority; to keep waiting, "
        "post the same message again with --id x"
    )


def test_an_unknown_outcome_says_how_to_look_it_up() -> None:
    failure = post_failure(OutcomeUnknown("no answer"), message_id="x")
    assert "applied: unknown" in failure.as_text()
    assert "`replicad-cli outcome x`, or post the same message again with --id x" in failure.as_text()


def test_error_after_a_possibly_lost_response_says_how_to_look_up_the_outcome() -> None:
    error = Unavailable("nobody there")
    error.applied = Applied.UNKNOWN
    assert "replicad-cli outcome x" in post_failure(error, message_id="x").as_text()


def test_a_conflict_reports_the_offset_of_the_other_message() -> None:
    failure = post_failure(IdConflict("taken", offset=7), message_id="x")
    assert "replicad-cli list --from 7 --limit 1" in failure.as_text()


def test_raising_a_limit_is_suggested_only_up_to_its_maximum() -> None:
    assert post_failure(TooLarge("the payload has 9 bytes, at most 8 are taken"), message_id="x").remedy == SPLIT


def test_a_payload_above_the_hard_limit_suggests_splitting(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("replicad.client.aio.MAX_PAYLOAD_BYTES", 8)
    assert main(["--address", "127.0.0.1:1", "post", "--output", "json", "123456789"]) == 2
    assert json.loads(capsys.readouterr().err)["remedy"] == SPLIT


def test_oversized_stdin_reports_no_length_that_was_not_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with (tmp_path / "file").open("wb") as sparse:
        sparse.truncate(192 << 20)
    with (tmp_path / "file").open() as file:
        monkeypatch.setattr("sys.stdin", file)
        assert main(["--address", "127.0.0.1:1", "post", "--id", "x"]) == 2
    assert capsys.readouterr().err == (
        "error: standard input is longer than 64 MiB, the maximum message size (413 TOO_LARGE)\n"
        "applied: no\n"
        f"try: {SPLIT}\n"
    )


@pytest.mark.parametrize(
    ("error", "exit_code", "remedy"),
    [
        (
            PermissionError(errno.EACCES, "Permission denied", "d/log.db"),
            3,
            "run the command as the file's owner or as root",
        ),
        (OSError(errno.ENAMETOOLONG, "File name too long", "d/log.db"), 3, "check the path, or use another one"),
        (OSError(errno.ENOSPC, "No space left on device", "d/log.db"), 11, ""),
        (OSError(errno.EIO, "Input/output error", "d/log.db"), 11, ""),
    ],
)
def test_an_os_error_on_a_file_has_a_remedy(error: OSError, exit_code: int, remedy: str) -> None:
    failure = expected_failure(error)
    assert failure is not None
    assert (failure.message, failure.exit_code) == (f"d/log.db: {error.strerror}", exit_code)
    assert failure.remedy.startswith(remedy)


def test_an_unreadable_file_is_not_a_usage_error(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for command in commands():
        for parameter in command.params:
            if isinstance(parameter.type, click.Path):  # otherwise click rejects it with exit code 2 and no remedy
                assert not parameter.type.readable, (command.name, parameter.name)


def commands(group: click.Group = cli) -> Iterator[click.Command]:
    """Every command, the groups included."""
    yield group
    for name in group.list_commands(click.Context(group)):
        command = group.get_command(click.Context(group), name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from commands(command)
        else:
            yield command


def test_an_error_uses_the_output_format_of_results() -> None:
    told = post_failure(Unavailable("away"), message_id="x").as_json()
    assert told == json.dumps(json.loads(told), separators=(",", ":"))


def test_a_not_master_error_names_the_master() -> None:
    failure = post_failure(NotMaster("not me", master="n2", master_address="h:1"), message_id="x")
    assert "the master is n2: use --address h:1" in failure.as_text()
    assert json.loads(failure.as_json())["master_address"] == "h:1"


def test_a_limit_error_says_when_to_retry() -> None:
    assert "in 1.5 s" in post_failure(RateLimited("slow down", retry_after_s=1.5), message_id="x").as_text()


def test_unknown_fields_are_omitted_from_the_error_object() -> None:
    failure = expected_failure(NotFound("no such id"))
    assert failure is not None
    assert set(json.loads(failure.as_json())) == {"code", "name", "applied", "message", "remedy", "exit_code"}


def test_an_internal_bug_is_reported_as_unexpected() -> None:
    for bug in (InvariantError("tip behind commit size"), ZeroDivisionError()):
        assert expected_failure(bug) is None
        assert unexpected_failure(bug).exit_code == ExitCode.FAILED


@pytest.mark.parametrize("kind", [RateLimited, Unavailable, Unauthorized, BadRequest])
def test_an_unknown_outcome_never_exits_as_not_applied(kind: type[ServiceError]) -> None:
    error = kind("refused, after an answer was lost")
    assert post_failure(error, message_id="x").exit_code == kind.exit_code
    error.applied = Applied.UNKNOWN
    failure = post_failure(error, message_id="x")
    assert failure.exit_code == json.loads(failure.as_json())["exit_code"] == ExitCode.UNKNOWN_OUTCOME
    assert "replicad-cli outcome x" in failure.as_text()


def test_an_unreachable_master_suggests_starting_or_replacing_it() -> None:
    failure = post_failure(Unavailable("n2 names n1, which can't be reached", master="n1"), message_id="x")
    assert "try: start n1; if it is lost, promote another node: replicad-cli promote" in failure.as_text()


def test_a_tls_error_names_the_required_option() -> None:
    failure = post_failure(Unavailable("h:1: the node may require TLS: pass a CA (Socket closed)"), message_id="x")
    assert "try: pass the nodes' CA bundle: --ca FILE or REPLICAD_CA" in failure.as_text()


def test_the_remedy_for_an_unknown_id_depends_on_the_variant() -> None:
    assert "use the full record ID" in service_failure(NotFound("text", variant=ErrorVariant.SOURCE_EVENT_ID)).remedy
    assert "safe to repost a message with the same ID and stream" in service_failure(NotFound("text")).remedy


@pytest.mark.parametrize(
    ("error", "remedy"),
    [
        (NotFound("text"), ""),
        (Forbidden("text", variant=ErrorVariant.NOT_OWNER), ""),
        (Forbidden("text; more text"), "use a token with the required role"),
    ],
)
def test_an_error_about_a_consumer_suggests_a_token_only_for_a_missing_role(error: ServiceError, remedy: str) -> None:
    with pytest.raises(Failure) as raised, consumer_remedies():
        raise error
    assert raised.value.remedy == remedy
