"""Tests for the CLI entry point: help, shell completion and lazy imports."""

import asyncio
import contextlib
import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import click
import pytest

import replicad
from replicad.cli.errors import service_failure
from replicad.cli.main import COMMANDS, cli, main
from replicad.errors import Unauthorized
from replicad.server.daemon import command as daemon_command
from tests.support.programs import ROOT
from tests.support.scripted_server import ScriptedServer, forever

RUN = [sys.executable, "-m", "replicad.cli"]


def commands() -> Iterator[tuple[str, click.Command]]:
    """Every command by its full name, including groups."""
    context = click.Context(cli, info_name="replicad-cli")
    for name in COMMANDS:
        command = cli.get_command(context, name)
        assert command is not None
        yield from commands_of(name, command)


def commands_of(name: str, command: click.Command) -> Iterator[tuple[str, click.Command]]:
    yield name, command
    if isinstance(command, click.Group):
        for inner, each in command.commands.items():
            yield from commands_of(f"{name} {inner}", each)


ALL = dict(commands())
OFFLINE = (
    "bundle",
    "migrate",
    "verify-receipt",
    *("verify", "backup", "restore", "seed", "init", "rebuild", "quarantine", "keys", "tokens", "pki", "completion"),
    *("doctor", "reset"),  # they take the addresses from the config
)
LEAVES = [name for name, command in ALL.items() if not isinstance(command, click.Group)]


def help_of(arguments: str, capsys: pytest.CaptureFixture[str]) -> str:
    assert main([*arguments.split(), "--help"]) == 0
    return capsys.readouterr().out


@pytest.mark.parametrize("name", ["", *ALL])
def test_help_fits_a_terminal_of_80_columns(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    too_wide = [line for line in help_of(name, capsys).splitlines() if len(line) > 79 and "replicad-cli" not in line]
    assert not too_wide


@pytest.mark.parametrize("name", LEAVES)
def test_every_command_has_examples_and_the_common_options(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    text = help_of(name, capsys)
    assert "Examples:" in text
    assert f"    replicad-cli {name}" in text
    more_formats = dict.fromkeys(("tail", "count", "fields"), "|csv")
    more_formats |= dict.fromkeys(("list", "alerts report"), "|csv|evidence")
    assert f"--output [text|json{more_formats.get(name, '')}]" in text
    offline = name.split(maxsplit=1)[0] in OFFLINE and name != "quarantine resubmit"
    offline |= name in ("rules starter", "rules convert")
    assert ("--address HOST:PORT" in text) is not (offline or name == "import")  # which uses a gateway


@pytest.mark.parametrize("name", sorted(set(ALL) - set(LEAVES)))
def test_group_help_describes_its_commands_in_whole_sentences(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    listed = " ".join(help_of(name, capsys).partition("Commands:\n")[2].partition("\n\n")[0].split())
    command = ALL[name]
    assert isinstance(command, click.Group)
    for inner, each in command.commands.items():
        [row] = re.findall(rf"(?:^|(?<=\. )){inner} (.*?\.)(?= [a-z-]+ [A-Z]|$)", listed)
        assert " ".join((each.help or "").split()).startswith(row)


def test_the_command_list_shows_the_first_sentence_of_each_help_text() -> None:
    for name, (_, help_line) in COMMANDS.items():
        assert (ALL[name].help or "").partition("\n")[0] == help_line


def test_resubmit_help_states_the_source_of_its_defaults(capsys: pytest.CaptureFixture[str]) -> None:
    text = " ".join(help_of("quarantine resubmit", capsys).split())
    assert "[default: REPLICAD_ADDRESS, else the config's nodes]" in text
    assert "[default: REPLICAD_CA, else the config's CA]" in text
    text = " ".join(help_of("list", capsys).split())
    assert "[default: REPLICAD_ADDRESS, else the nodes in /etc/replicad.yaml, else 127.0.0.1:50052]" in text
    assert "[default: REPLICAD_CA, else the local node's CA, else no TLS]" in text


@pytest.mark.parametrize("name", LEAVES)
def test_every_option_has_a_help_text(name: str) -> None:
    for parameter in ALL[name].params:
        if isinstance(parameter, click.Option):
            assert parameter.help, parameter.name


@pytest.mark.parametrize("command", ["list", "tail"])
def test_two_start_positions_are_a_usage_error(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([command, "--from", "3", "-n", "10"]) == 2
    assert "--from and --last are mutually exclusive" in capsys.readouterr().err


def test_help_documents_the_environment_and_every_exit_code(capsys: pytest.CaptureFixture[str]) -> None:
    text = help_of("", capsys)
    for word in ("REPLICAD_ADDRESS", "AUTH_TOKEN", "NO_COLOR", *COMMANDS):
        assert word in text
    assert [int(code) for code in re.findall(r"^ +(\d+)  ", text, re.MULTILINE)] == [*range(18), 130, 141, 143]


def test_no_option_takes_a_token() -> None:
    for name, command in ALL.items():
        for parameter in command.params:
            assert "token" not in (parameter.name or ""), name


def test_the_version_is_the_package_version(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--version"]) == 0
    assert capsys.readouterr().out == f"replicad-cli {replicad.__version__}\n"


def test_no_command_at_all_shows_the_help(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([]) == 0
    out, err = capsys.readouterr()
    assert out.startswith("Usage: replicad-cli")
    assert err == ""


def run_by_shell(command: str) -> tuple[int, str, str]:
    """Run `replicad-cli COMMAND` in a shell. Return the exit code, standard output and standard error."""
    shell = ["bash", "-o", "pipefail", "-c", f"{shlex.join(RUN)} {command}"]
    env = {**os.environ, "PYTHONPATH": str(ROOT)}  # it need not be installed, and the test may be elsewhere
    done = subprocess.run(shell, env=env, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout, done.stderr


def test_output_for_a_closed_stdout_is_dropped_and_reaches_no_other_file(tmp_path: Path) -> None:
    with contextlib.chdir(tmp_path):
        assert run_by_shell("keys generate-fernet --out key >&-") == (0, "", "")
        assert run_by_shell("--help >&-") == (0, "", "")
    assert len((tmp_path / "key").read_text().strip()) == 44


@pytest.mark.extended
def test_output_for_a_closed_stderr_is_dropped_and_reaches_no_other_file() -> None:
    assert run_by_shell("--address 127.0.0.1:1 status 2>&-") == (7, "", "")
    code, out, _ = run_by_shell("--version 2>&-")
    assert (code, out) == (0, f"replicad-cli {replicad.__version__}\n")


@pytest.mark.parametrize("command", ["--help", "--version", "keys --help", "post --help"])
@pytest.mark.extended
def test_unwritable_help_fails_like_other_output(command: str) -> None:
    assert run_by_shell(f"{command} >/dev/full")[::2] == (
        11,
        "error: cannot write to standard output: No space left on device\n",
    )
    assert run_by_shell(f"{command} | (exec <&-; sleep 0.5)") == (141, "", "")


@pytest.mark.extended
def test_unreadable_stdin_is_a_usage_error(tmp_path: Path) -> None:
    for command in ("post", "post -", "post --lines"):
        code, out, err = run_by_shell(f"--address 127.0.0.1:1 {command} 0>{tmp_path / 'file'}")
        assert (code, out) == (2, "")
        assert "cannot read standard input: Bad file descriptor" in err
        assert "applied: no\ntry: redirect standard input from a file or a pipe" in err


def test_an_output_failure_reports_that_the_action_was_done(tmp_path: Path) -> None:
    said = "error: cannot write to standard output: No space left on device; "
    file, key = tmp_path / "tokens.yaml", tmp_path / "n1.key"
    assert run_by_shell(f"tokens create shop --role writer --file {file} >/dev/full") == (
        11,
        "",
        f"{said}the new token is lost, but its hash is in {file}: create another token, then remove the lost one: "
        f"replicad-cli tokens revoke shop --file {file}\n",
    )
    assert run_by_shell(f"keys generate n1 --out {key} >/dev/full") == (
        11,
        "",
        f"{said}the key was created; run `replicad-cli keys show {key}` to print its public key\n",
    )


@pytest.mark.extended
async def test_an_output_failure_after_a_post_reports_the_offset() -> None:
    async with ScriptedServer() as server:
        server.on_frame = lambda call, frame: call.accept(frame, first_offset=7)
        at = f"--address {server.address}"
        alone = await asyncio.to_thread(run_by_shell, f"{at} post --id mine x >/dev/full")
        as_json = await asyncio.to_thread(run_by_shell, f"{at} --output json post --id mine x >/dev/full")
        lines = await asyncio.to_thread(run_by_shell, f"{at} post --lines >/dev/full <<-END\n\ta line\nEND\n")
    said = "error: cannot write to standard output: No space left on device; "
    told = f"{said}the command has completed: offset 7  id mine  on 2 nodes\napplied: yes, at offset 7, on 2 nodes\n"
    assert alone == (11, "", told)
    fields = json.loads(as_json[2])
    assert (as_json[0], fields["applied"], fields["offset"], fields["id"]) == (11, "yes", 7, "mine")
    assert lines[0] == 11
    assert lines[2].startswith(f"{said}the command has completed: posted 1 line  offsets 7 to 7")


@pytest.mark.extended
async def test_a_list_that_times_out_waiting_for_an_offset_reports_it() -> None:
    async with ScriptedServer() as server:
        server.scripts.append(lambda _: _silence())
        command = f"--address {server.address} list --min-offset 999 --timeout 1s"
        code, out, err = await asyncio.to_thread(run_by_shell, command)
    assert (code, out) == (7, "")
    assert err.endswith("\ntry: offset 999 may not exist yet: increase --timeout, or check `replicad-cli status`\n")
    assert "that --address or" in run_by_shell("--address 127.0.0.1:1 list --min-offset 9 --timeout 100ms")[2]


async def _silence() -> AsyncIterator[bytes]:
    await forever()
    yield b""


def modules_after(*arguments: str) -> set[str]:
    """Return the modules that a run of replicad-cli imports."""
    script = (
        "import sys; from replicad.cli.main import main; code = main(sys.argv[1:]); "
        "print(*sys.modules, file=sys.stderr); sys.exit(code)"
    )
    done = subprocess.run([sys.executable, "-c", script, *arguments], capture_output=True, text=True, check=True)
    return set(done.stderr.split())


def test_help_imports_no_large_library() -> None:
    assert not {"grpc", "asyncio", "cryptography", "yaml"} & modules_after("--help")


@pytest.mark.extended
def test_posting_and_reading_import_neither_cryptography_nor_the_config() -> None:
    for command in ("post", "list", "tail"):
        assert not {"cryptography", "replicad.config.model"} & modules_after(command, "--help")


@pytest.mark.extended
def test_the_commands_that_finish_an_interrupted_upgrade_do_not_need_zstandard() -> None:
    """Between dpkg's steps unpack and configure, a new dependency is missing. Both commands use the client library."""
    for command in ("status", "switchover"):
        modules = modules_after(command, "--help")
        assert "replicad.client.aio" in modules
        assert "zstandard" not in modules


@pytest.mark.extended
@pytest.mark.parametrize(("shell", "word"), [("bash", "complete -o"), ("zsh", "#compdef"), ("fish", "complete --no")])
def test_the_completion_script_comes_from_click(shell: str, word: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["completion", shell]) == 0
    script = capsys.readouterr().out
    assert word in script
    assert f"_REPLICAD_CLI_COMPLETE={shell}_complete" in script
    assert main(["completion", shell, "--output", "json"]) == 0
    assert json.loads(capsys.readouterr().out) == {"shell": shell, "script": script}


def completed(words: str) -> list[str]:
    """Return the bash completions for the last word."""
    env = os.environ | {
        "_REPLICAD_CLI_COMPLETE": "bash_complete",
        "COMP_WORDS": words,
        "COMP_CWORD": str(len(words.split(" ")) - 1),
    }
    done = subprocess.run(RUN, env=env, capture_output=True, text=True, check=True)
    return [line.partition(",")[2] for line in done.stdout.splitlines()]


@pytest.mark.extended
def test_completion_knows_commands_options_and_values() -> None:
    assert completed("replicad-cli ") == list(COMMANDS)
    assert completed("replicad-cli sta") == ["status"]
    assert completed("replicad-cli --out") == ["--output"]
    assert completed("replicad-cli list --le") == ["--level"]
    assert completed("replicad-cli list --level ") == ["confirmed", "committed", "linearizable", "local"]
    assert completed("replicad-cli post -w m") == ["majority"]
    assert completed("replicad-cli keys g") == ["generate", "generate-erasure", "generate-fernet", "generate-id"]


def test_an_unknown_command_names_the_right_one(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["search", "x"]) == main(["stauts"]) == 2
    assert re.findall("try: (.*)", capsys.readouterr().err) == ["replicad-cli list QUERY", "replicad-cli status"]
    assert daemon_command.main(["status"]) == daemon_command.main(["start"]) == 2
    assert re.findall("try: (.*)", capsys.readouterr().err) == ["replicad-cli status", "systemctl start replicad"]


@pytest.mark.parametrize(("token", "remedy"), [("", "set AUTH_TOKEN"), ("revoked", "ask the operator for a new token")])
def test_only_a_missing_token_must_be_set(token: str, remedy: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AUTH_TOKEN", token)
    assert service_failure(Unauthorized("refused")).remedy.startswith(remedy)
