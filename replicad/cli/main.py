"""The top-level ``replicad-cli`` group, with the command table and error handling.

Command modules are imported lazily to keep ``--help`` and shell completion fast.
"""

from __future__ import annotations

import gc
import importlib
import os
import sys
import traceback
from collections.abc import Sequence
from difflib import get_close_matches
from typing import NamedTuple

import click
from click.shell_completion import CompletionItem

from replicad import __version__
from replicad.cli.errors import (
    CLOSED_OUTPUT,
    EXIT_CODES,
    INTERRUPTED,
    Failure,
    Interrupted,
    expected_failure,
    unexpected_failure,
)
from replicad.cli.options import Session, StrictGroup, common_options, epilog, wants_json
from replicad.cli.output import Output, OutputClosed, discard_output, escape_unencodable
from replicad.errors import ExitCode
from replicad.files import fill_standard_streams
from replicad.net import grpc_tuning
from replicad.process.streams import print_error

PROGRAM = "replicad-cli"


class Listed(NamedTuple):
    """The metadata needed to list a command in help and shell completion without importing it."""

    module: str  # a module in replicad.cli that defines `command`
    summary: str  # the first sentence of the command's help


#: The commands, grouped by help section.
SECTIONS: dict[str, dict[str, Listed]] = {
    "Messages": {
        "post": Listed("post", "Post a message, or one message per line of standard input."),
        "import": Listed("importing", "Import log files, directories or an S3 bucket through a gateway."),
        "list": Listed("listing", "Print records from the log."),
        "tail": Listed("tail", "Print records from the log and wait for new ones."),
        "count": Listed("count", "Count records, optionally grouped by field value or time."),
        "fields": Listed("fields", "List the fields in recent records, with an example value for each."),
        "outcome": Listed("outcome", "Show whether a message is in the log, and at which offset."),
    },
    "Alerts": {
        "rules": Listed("rules", "Test and run the rules that raise alerts."),
        "alerts": Listed("alerts", "List and acknowledge alerts, sign a day's review, and report on a period."),
    },
    "Consumers": {
        "consume": Listed("consume", "Deliver each record to a command at least once, tracking the position."),
        "consumers": Listed("consumers", "List, add, reset and remove named consumers."),
    },
    "Proofs": {
        "receipt": Listed("receipt", "Print a receipt proving that a record is in the log."),
        "verify-receipt": Listed("verify_receipt", "Verify a receipt or an evidence file offline."),
        "verify-period": Listed("verify_period", "Check a period of the log against its outside timestamps."),
        "policy": Listed("policy", "Print the public keys that verify receipts and checkpoints."),
        "checkpoint": Listed("checkpoint", "Print a signed checkpoint, or check the log against a saved one."),
    },
    "Cluster": {
        "bundle": Listed("bundle", "Set up the hosts of a new cluster."),
        "status": Listed("status", "Show the state of all nodes."),
        "switchover": Listed("switchover", "Move the master role to another node without data loss."),
        "erase": Listed("erase", "Permanently erase the content of records."),
        "promote": Listed("promote", "Promote a node to replace a failed master."),
    },
    "Local node": {
        "init": Listed("init", "Initialize a new cluster on its first master."),
        "doctor": Listed("doctor", "Diagnose problems with the local node and suggest fixes."),
        "verify": Listed("verify", "Verify a data directory or a backup offline."),
        "backup": Listed("backup", "Back up a running node's log to a file."),
        "restore": Listed("restore", "Restore a node's log from a backup."),
        "seed": Listed("seed", "Copy a running node's log and search index to a new or wiped node."),
        "rebuild": Listed("rebuild", "Rebuild a corrupt log using records from other nodes."),
        "reset": Listed("reset", "Abandon this node's history and adopt another node's."),
        "migrate": Listed("migrate", "Sign the erasure orders of release 0.6."),
        "quarantine": Listed("quarantine", "List, show and resubmit quarantined records."),
    },
    "Credentials": {
        "keys": Listed("keys", "Create, show and rotate keys."),
        "tokens": Listed("tokens", "Create, list and revoke access tokens."),
        "pki": Listed("pki", "Create a CA and certificates for nodes and clients."),
    },
    "Shell": {
        "completion": Listed("completion", "Print the completion script for a shell."),
    },
}
COMMANDS = {name: entry for section in SECTIONS.values() for name, entry in section.items()}
#: Command names familiar from other tools, mapped to their replicad equivalents.
_EQUIVALENTS = {
    **dict.fromkeys(("search", "find", "grep", "query"), "replicad-cli list QUERY"),
    **dict.fromkeys(("top", "histogram"), "replicad-cli count"),
    **dict.fromkeys(("get", "show"), "replicad-cli list --id ID"),
    **dict.fromkeys(("ls", "read", "log", "logs"), "replicad-cli list"),
    **dict.fromkeys(("send", "put", "append", "publish", "write"), "replicad-cli post"),
    **dict.fromkeys(("follow", "watch"), "replicad-cli tail"),
    **{verb: f"systemctl {verb} replicad" for verb in ("start", "stop", "restart", "reload")},
    **dict.fromkeys(("delete", "redact", "purge"), "replicad-cli erase"),
    "dev": "replicad dev",
    "archive": "replicad-archive",
}

_EXIT_CODES = "\n".join(f"  {code:>3}  {meaning}" for code, meaning in EXIT_CODES.items())
_EPILOG = epilog(
    """\
Environment:
  REPLICAD_ADDRESS          node addresses: HOST:PORT,HOST:PORT
  AUTH_TOKEN                access token (not available as an option, because
                            `ps` would expose it to all users)
  REPLICAD_STREAM           default --stream for posts and reads
  REPLICAD_HTTP             URL of the gateway, for `import` and for links
                            in notifications
  REPLICAD_CA               CA bundle for verifying nodes; enables TLS
  REPLICAD_CERTIFICATE      client certificate, for a node's mutual_address
  REPLICAD_KEY              private key for the client certificate
  FERNET_KEY                comma-separated payload encryption keys, newest
                            first
  REPLICAD_FERNET_KEY_FILE  file containing those keys, one per line
  REPLICAD_PROGRESS         `never` hides progress lines; `always` also shows
                            them with --output json
  NO_COLOR                  if set, disables colored output""",
    f"Exit codes:\n{_EXIT_CODES}",
    """\
Examples:
  # Post a message
  replicad-cli post "hello, log"

  # Show the last 10 records
  replicad-cli list -n 10

  # Search for words and field values
  replicad-cli list '"login failed" user.name:anna' --since yesterday

  # Count the past month's events by address
  replicad-cli count --by source.ip --top 10 --clock event --since 1mo

  # Print the number of records on each node
  replicad-cli status --output json | jq .size

  # Follow the log on a specific node
  AUTH_TOKEN=$(cat token) replicad-cli --address 127.0.0.1:50053 tail""",
    "Use `replicad-cli COMMAND --help` to see a command's options.",
)


class Commands(StrictGroup):
    """A group that imports each command's module on first use."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        try:
            command: click.Command = importlib.import_module(f"replicad.cli.{COMMANDS[cmd_name].module}").command
        except ModuleNotFoundError:
            if ctx.resilient_parsing:  # a missing extra must not print an error during shell completion
                return None
            raise
        if not gc.isenabled():  # __main__.py disabled it to speed up imports
            gc.freeze()  # imported objects are permanent, so exclude them from collections
            gc.enable()
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        if name not in COMMANDS and not ctx.resilient_parsing:  # resilient_parsing means shell completion
            remedy = _suggestion(name)  # if there is no suggestion, let click report the error
            if remedy:
                raise Failure(f"No such command {name!r}", exit_code=ExitCode.USAGE, remedy=remedy)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for title, commands in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), entry.summary) for name, entry in commands.items()])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        names = [
            CompletionItem(name, help=entry.summary) for name, entry in COMMANDS.items() if name.startswith(incomplete)
        ]
        options = click.Command.shell_complete(self, ctx, incomplete)  # Group.shell_complete would import every command
        return names + options


def _suggestion(name: str) -> str:
    """Suggest a replacement for an unknown command, or return an empty string if nothing is similar."""
    if name in _EQUIVALENTS:
        return _EQUIVALENTS[name]
    similar = get_close_matches(name, COMMANDS, n=1, cutoff=0.7)
    return f"{PROGRAM} {similar[0]}" if similar else ""


@click.group(
    PROGRAM,
    cls=Commands,
    epilog=_EPILOG,
    no_args_is_help=False,  # the resulting exit code would vary between click versions
    context_settings={"help_option_names": ["-h", "--help"]},
)
@common_options
@click.version_option(__version__, prog_name=PROGRAM, message="%(prog)s %(version)s")
def cli() -> None:
    """Post messages to a replicad log, read records, and manage the cluster.

    Results are written to standard output, and errors and notices to standard error. With --output json, each result or
    error is a single-line JSON object. The options below can appear before or after the command.
    """


def main(argv: Sequence[str] | None = None, *, program: click.Command = cli) -> int:
    """Run ``program`` and return the exit code. ``argv`` defaults to ``sys.argv[1:]``."""
    fill_standard_streams()
    arguments = list(sys.argv[1:] if argv is None else argv)
    if program is cli and not arguments:
        arguments = ["--help"]
    grpc_tuning.tune(os.environ)  # before a command's module imports gRPC
    escape_unencodable()
    session = Session(json=wants_json(arguments))
    original_stdout = sys.stdout
    try:
        result = program.main(arguments, prog_name=program.name, standalone_mode=False, obj=session)
        Output(session).flush()
        return result if isinstance(result, int) else ExitCode.OK
    except (OutputClosed, SystemExit) as exc:
        # When click itself hits a closed pipe, as in `--help | true`, it replaces sys.stdout and exits. Any other
        # SystemExit keeps its own exit code.
        if isinstance(exc, SystemExit) and sys.stdout is original_stdout:
            raise
        discard_output()
        return CLOSED_OUTPUT
    except (Interrupted, click.Abort, KeyboardInterrupt):
        discard_output()
        if sys.stderr.isatty():
            print(file=sys.stderr)  # start the shell prompt on a new line after ^C
        return INTERRUPTED
    except Exception as exc:  # turn every error into a message and an exit code
        try:
            Output(session).flush()  # print buffered results before the error
        except (OutputClosed, Failure):
            discard_output()
        return _report(exc, session)


def _report(exc: Exception, session: Session) -> int:
    """Print the error and return its exit code."""
    failure = expected_failure(exc)
    if failure is None:
        failure = unexpected_failure(exc)
        if not session.json:
            traceback.print_exception(exc)
    print_error(failure.as_json() if session.json else failure.as_text())
    return failure.exit_code
