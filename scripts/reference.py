"""What the code declares about its commands and configuration keys, as plain text for the man pages and the site."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

import click

from replicad.config.sections import KeyInfo, Path, Section, path_text
from replicad.config.units import DURATION_UNITS, SIZE_UNITS

CONFIG_ENVIRONMENT = {
    "PORT": "The port to listen on; overrides the port in listen of the configuration.",
    "MACHINE_ID": "The name of this node; overrides node in the configuration.",
    "AUTH_TOKEN": "A single token for all clients and nodes, the same on all nodes.",
    "CREDENTIALS_DIRECTORY": "Set by systemd. The directory may contain the signing key, node.key, and the"
    " TLS key, tls.key.",
}
CONFIG_INTRODUCTION = (
    "The file contains a YAML mapping. Keys without a default are required. `replicad --config FILE --check-config`"
    " reports all errors with their lines and remedies.",
    f"Durations are written like 500ms, 5s, 2m or 1h ({', '.join(DURATION_UNITS)}), or as a number of seconds;"
    f" sizes like 512KiB or 1MiB ({', '.join(SIZE_UNITS)}), or as a number of bytes.",
    "`systemctl reload replicad` (SIGHUP) applies changes of keys with `Reload: yes`. Changes of other keys need a"
    " restart.",
)
EVENTS_INTRODUCTION = (
    "The log has one line for each event. Events marked with * can repeat often. The log has the first 10 with the"
    " same peer and reason, then one every 10 minutes; its field left_out is the number of events left out before"
    " it. The number below an event is its MESSAGE_ID in the journal."
)


class Note(NamedTuple):
    """A paragraph at the end of a command's help."""

    prose: str
    literal: str = ""  # the examples or the table that the prose introduces


def program_context(program: click.Command) -> click.Context:
    """Return the context in which a program prints its help."""
    return click.Context(program, info_name=program.name, help_option_names=["-h", "--help"])


def subcommands(context: click.Context) -> Iterator[click.Context]:
    """Yield the context of each command below this one, a group before its own commands."""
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
    """Return what follows the command's name on the command line."""
    return " ".join(context.command.collect_usage_pieces(context))


def description(command: click.Command) -> list[str]:
    """Return the paragraphs before the options. They also describe the arguments."""
    return [_one_line(paragraph) for paragraph in (command.help or "").split("\n\n")]


def options(context: click.Context) -> dict[str, str]:
    """Return the effect of each option, with its default in parentheses."""
    effects = {}
    for parameter in context.command.get_params(context):
        if isinstance(parameter, click.Option) and (record := parameter.get_help_record(context)):
            option, effect = record
            effects[option] = re.sub(r"\s+\[(.*)\]$", r" (\1)", effect)
    return effects


def notes(command: click.Command) -> Iterator[Note]:
    """Yield the paragraphs after the options.

    A paragraph begins at the margin, and its other lines are indented. They continue its text, unless they follow a
    colon or form columns.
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
    """Return the full name of a configuration key: nodes[].address."""
    return path_text(path).replace("[0]", "[]")


def key_facts(key: KeyInfo) -> dict[str, str]:
    """Return which values a key takes, its default, and whether a reload applies it."""
    facts = {"Value": key.kind.form()}
    if not isinstance(key.kind, Section):
        facts["Default"] = "none, required" if key.required else key.kind.show(key.default)
        facts["Reload"] = "yes" if key.kind.live else "needs a restart"
    return facts


def _one_line(text: str) -> str:
    return " ".join(text.split())
