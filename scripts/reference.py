"""Extract plain-text descriptions of commands and configuration keys for the man pages and documentation site."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

import click

from replicad.config.sections import KeyInfo, Path, Section, path_text
from replicad.text.units import DURATION_UNITS, SIZE_UNITS

CONFIG_ENVIRONMENT = {
    "PORT": "The port to listen on. Overrides the port in the listen key.",
    "MACHINE_ID": "The name of this node. Overrides the node key.",
    "AUTH_TOKEN": "A token shared by all clients and nodes. It must be the same on every node.",
    "CREDENTIALS_DIRECTORY": "Set by systemd. The directory can contain the signing key (node.key) and the"
    " TLS key (tls.key).",
}
CONFIG_INTRODUCTION = (
    "The file contains a YAML mapping. Keys without a default are required. `replicad --config FILE --check-config`"
    " reports every error with its line number and a suggested fix.",
    f"A duration is a number of seconds, or a number with a unit ({', '.join(DURATION_UNITS)}), such as 500ms or 2m."
    f" A size is a number of bytes, or a number with a unit ({', '.join(SIZE_UNITS)}), such as 512KiB.",
    "`systemctl reload replicad` (SIGHUP) applies changes to keys marked `Reload: yes`. All other changes require a"
    " restart.",
)
EVENTS_INTRODUCTION = (
    "Each event is logged on one line. Events marked with * are rate-limited: after the first 10 with the same peer"
    " and reason, only one is logged every 10 minutes, and its left_out field shows how many were suppressed. The"
    " identifier below each event is its MESSAGE_ID in the journal."
)


class Note(NamedTuple):
    """A paragraph at the end of a command's help."""

    prose: str
    literal: str = ""  # the examples or the table that the prose introduces


def program_context(program: click.Command) -> click.Context:
    """Return a click context for rendering the program's help."""
    return click.Context(program, info_name=program.name, help_option_names=["-h", "--help"])


def subcommands(context: click.Context) -> Iterator[click.Context]:
    """Recursively yield the context of every subcommand, with each group preceding its commands."""
    group = context.command
    if not isinstance(group, click.Group):
        return
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        inner = click.Context(command, info_name=name, parent=context)
        yield inner
        yield from subcommands(inner)


def usage(context: click.Context) -> str:
    """Return the usage line without the command name."""
    return " ".join(context.command.collect_usage_pieces(context))


def description(command: click.Command) -> list[str]:
    """Return the help paragraphs that precede the options, including the argument descriptions."""
    return [_one_line(paragraph) for paragraph in (command.help or "").split("\n\n")]


def options(context: click.Context) -> dict[str, str]:
    """Return each option's help text, with its default in parentheses."""
    effects = {}
    for parameter in context.command.get_params(context):
        if isinstance(parameter, click.Option) and (record := parameter.get_help_record(context)):
            option, effect = record
            effect = re.sub(r"\]\s+\[", "; ", effect)  # click appends a range separately from a handwritten default
            effect = re.sub(r"(\d+)<=x<=(\d+)", r"range: \1 to \2", effect)
            effect = re.sub(r"\bx>=(\d+)", r"minimum: \1", effect)
            effects[option] = re.sub(r"\s+\[(.*)\]$", r" (\1)", effect)
    return effects


def notes(command: click.Command) -> Iterator[Note]:
    """Yield the paragraphs of a command's epilog.

    Each paragraph starts with an unindented line. The indented lines that follow are treated as a literal block if they
    are introduced by a colon or aligned in columns, and as continued prose otherwise.
    """
    epilog = (command.epilog or "").replace("\b\n", "").strip()
    if not epilog:
        return
    for paragraph in re.split(r"\n(?=\S)", epilog):
        first_line, _, rest = paragraph.rstrip().partition("\n")
        has_columns = re.search(r"\S {2,}\S", rest) is not None
        is_heading = re.search(r"\D:$", first_line) is not None  # a list of exit codes can be wrapped after "3:"
        if is_heading or has_columns:
            yield Note(first_line, rest)
        else:
            yield Note(_one_line(paragraph))


def key_name(path: Path) -> str:
    """Return the full name of a configuration key, such as ``nodes[].address``."""
    return path_text(path).replace("[0]", "[]")


def key_facts(key: KeyInfo) -> dict[str, str]:
    """Return a key's accepted values, its default, and whether it can be reloaded."""
    facts = {"Value": key.kind.form()}
    if not isinstance(key.kind, Section):
        facts["Default"] = "none, required" if key.required else key.kind.show(key.default)
        facts["Reload"] = "yes" if key.kind.live else "needs a restart"
    return facts


def _one_line(text: str) -> str:
    return " ".join(text.split())
