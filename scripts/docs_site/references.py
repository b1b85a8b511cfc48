"""Generate the reference pages for commands, configuration keys, log events and the Python API.

The output is MyST, a Markdown dialect for Sphinx. Most functions yield a page's content block by block.
"""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import UnionType

import click

import replicad.client
import replicad.logging
from replicad.cli.archive import command as archive
from replicad.cli.main import SECTIONS, cli
from replicad.config.model import Config
from replicad.config.principals import TokensFile
from replicad.config.sections import Section, Sections, walk_keys
from replicad.dev import commands as dev
from replicad.files import DEFAULT_CONFIG
from replicad.gateway import command as gateway
from replicad.process.events import EVENTS
from replicad.server.daemon import command as daemon
from scripts import reference
from scripts.docs_site.sources import INDEX, Pages

Blocks = Iterator[str]

DIRECTORY = Path("docs/reference")
MARKER = "<!-- make docs lists the generated references here -->"
_INDEX_ENTRIES = """\
- [replicad-cli](reference/replicad-cli/README.md): commands for posting, reading, proofs and administration
- [replicad](reference/replicad.md): daemon and development cluster options
- [replicad-gateway](reference/replicad-gateway.md): HTTP gateway options
- [replicad-archive](reference/replicad-archive.md): archiver commands
- [Configuration keys](reference/configuration.md): node settings and their defaults
- [Other configuration files](reference/other-files.md): the tokens file and settings for other services
- [Log events](reference/events.md): diagnostic messages written to the journal
- [Python API](reference/python/README.md): client library classes, functions and exceptions
"""
_SYSTEMD = Path(__file__).resolve().parents[2] / "packaging/systemd"


def add_to(written: Pages) -> Pages:
    """Return the hand-written and generated pages, replacing MARKER in the index with links to the latter."""
    blocks_by_name = {
        **_cli_pages(),
        "replicad.md": _program_page(daemon.command, dev.dev, dev.start),
        "replicad-gateway.md": _program_page(gateway.command),
        "replicad-archive.md": _program_page(archive.program),
        "configuration.md": _configuration_page(),
        "other-files.md": _other_files_page(),
        "events.md": _events_page(),
        **_python_pages(),
    }
    generated = {DIRECTORY / name: "\n\n".join(blocks) + "\n" for name, blocks in blocks_by_name.items()}
    return written | generated | {INDEX: written[INDEX].replace(MARKER, _INDEX_ENTRIES)}


# --- commands ---------------------------------------------------------------------------------------------------------


def _cli_pages() -> dict[str, Blocks]:
    root = reference.program_context(cli)
    pages = {"replicad-cli/README.md": _cli_overview(root)}
    for context in reference.subcommands(root):
        if context.parent is root:
            pages[f"replicad-cli/{context.info_name}.md"] = _command_page(context)
    return pages


def _cli_overview(root: click.Context) -> Blocks:
    yield from _synopsis(root, heading="#")
    for title, commands in SECTIONS.items():
        yield f"## {title}"
        yield "\n".join(f"- [`{name}`]({name}.md): {prose(entry.summary)}" for name, entry in commands.items())
    yield "## Options, environment and exit codes"
    yield from _options_and_notes(root)


def _program_page(program: click.Command, *further_commands: click.Command) -> Blocks:
    """Yield a program's page. ``further_commands`` are subcommands that it dispatches without a click group."""
    yield from _command_page(reference.program_context(program))
    for command in further_commands:
        yield from _command(reference.program_context(command), heading="##")


def _command_page(context: click.Context) -> Blocks:
    yield from _command(context, heading="#")
    for inner in reference.subcommands(context):
        yield from _command(inner, heading="##")


def _command(context: click.Context, *, heading: str) -> Blocks:
    yield from _synopsis(context, heading=heading)
    yield from _options_and_notes(context)


def _synopsis(context: click.Context, *, heading: str) -> Blocks:
    yield _search_entry(context.command_path.removeprefix(f"{cli.name} "))
    yield f"{heading} {context.command_path}"
    yield _fenced("text", f"{context.command_path} {reference.usage(context)}")
    yield from map(prose, reference.description(context.command))


def _options_and_notes(context: click.Context) -> Blocks:
    yield from _definitions(reference.options(context))
    for note in reference.notes(context.command):
        yield prose(note.prose)
        if note.literal:
            language = "sh" if note.prose.startswith("Example") else "text"
            yield _fenced(language, textwrap.dedent(note.literal))


# --- configuration and log events -------------------------------------------------------------------------------------


def _configuration_page() -> Blocks:
    yield "# Configuration keys"
    yield f"Nodes are configured in `{DEFAULT_CONFIG}`; see the [example](../../packaging/examples/replicad.yaml)."
    yield from map(prose, reference.CONFIG_INTRODUCTION)
    groups: dict[str, list[str]] = {"General keys": []}
    for path, key in walk_keys(Config):
        is_general = len(path) == 1 and not isinstance(key.kind, Section | Sections)
        title = "General keys" if is_general else f"Keys in `{path[0]}`"
        groups.setdefault(title, []).append(_key(reference.key_name(path), key.kind.doc, reference.key_facts(key)))
    for title, keys in groups.items():
        yield f"## {title}"
        yield from keys
    yield "## Environment"
    yield from _definitions(reference.CONFIG_ENVIRONMENT)


def _other_files_page() -> Blocks:
    yield "# Other configuration files"
    yield "## The tokens file"
    yield (
        "Use [`replicad-cli tokens`](replicad-cli/tokens.md) to edit this YAML file. All changes take effect on reload."
        " See [Access](../operate/access.md) and the [example](../../packaging/examples/tokens.yaml)."
    )
    for path, key in walk_keys(TokensFile):
        # Omit the defaults, which merely represent "not set". Each key's description explains that case.
        facts = {"Value": key.kind.form(), "Required": "yes" if key.required else "no"}
        yield _key(reference.key_name(path), key.kind.doc, facts)
    for file in sorted(_SYSTEMD.glob("*.default")):
        yield f"## /etc/default/{file.stem}"
        yield _fenced("text", file.read_text(encoding="utf-8"))


def _key(name: str, meaning: str, facts: Mapping[str, str]) -> str:
    fields = "\n".join(f":{label}: {prose(fact)}" for label, fact in facts.items())
    return _fenced(f"{{confval}} {name}", f"{prose(meaning)}\n\n{fields}")


def _events_page() -> Blocks:
    yield "# Log events"
    yield prose(reference.EVENTS_INTRODUCTION)
    for event, kind in EVENTS.items():
        mark = r" \*" if kind.repeats else ""
        yield f"## `{event}`{mark}"
        yield f"{prose(kind.meaning)}\\\n`{kind.message_id}`"


# --- the Python API ---------------------------------------------------------------------------------------------------


def public_names() -> dict[str, object]:
    """Return the public classes and functions, keyed by qualified name."""
    modules = (replicad.client, replicad.logging)
    return {f"{module.__name__}.{name}": getattr(module, name) for module in modules for name in module.__all__}


def _python_pages() -> dict[str, Blocks]:
    titles = {
        "client.md": "The blocking client",
        "asyncio.md": "The asyncio client",
        "types.md": "Records, results and proofs",
        "errors.md": "Errors",
        "logging.md": "The logging handler",
    }
    pages = {f"python/{file}": _python_page(file, title) for file, title in titles.items()}
    return pages | {"python/README.md": _python_overview(titles)}


def _python_overview(titles: Mapping[str, str]) -> Blocks:
    yield "# Python API"
    yield _fenced("{eval-rst}", ".. automodule:: replicad.client\n   :no-members:")
    yield "For an introduction, see [Python](../../use/python.md)."
    for file, title in titles.items():
        names = ", ".join(f"{{py:obj}}`~{name}`" for name in _names_on(file))
        yield f"[{title}]({file})\n: {names}"


def _python_page(file: str, title: str) -> Blocks:
    yield f"# {title}"
    for name, value in _names_on(file).items():
        if _is_error(value):
            # "()" hides the constructor arguments, because applications only catch these exceptions.
            directive = f".. autoexception:: {name}()\n   :show-inheritance:"
        elif inspect.isclass(value):
            directive = f".. autoclass:: {name}"
            if name == "Record":  # its fields and three properties are inherited
                directive += "\n   :inherited-members: tuple"
        elif isinstance(value, UnionType):
            alternatives = " | ".join(alternative.__name__ for alternative in value.__args__)
            module, _, alias = name.rpartition(".")
            directive = f".. py:type:: {alias}\n   :module: {module}\n   :canonical: {alternatives}"
        else:
            directive = f".. autofunction:: {name}"
        yield _fenced("{eval-rst}", directive)


def _names_on(file: str) -> dict[str, object]:
    return {name: value for name, value in public_names().items() if _page_of(name, value) == file}


def _page_of(name: str, value: object) -> str:
    if name.startswith("replicad.logging."):
        return "logging.md"
    if name.startswith("replicad.client.Async"):
        return "asyncio.md"
    if value in (replicad.client.Client, replicad.client.Subscription):
        return "client.md"
    if _is_error(value) or value is replicad.client.Applied:
        return "errors.md"
    return "types.md"


def _is_error(value: object) -> bool:
    return inspect.isclass(value) and issubclass(value, Exception)


# --- Markdown ---------------------------------------------------------------------------------------------------------


def prose(plain: str) -> str:
    """Convert help text to Markdown: preserve `code` spans, format each --option as code, and escape the rest."""

    def replace(match: re.Match[str]) -> str:
        if match["option"]:
            return f"`{match['option']}`"
        return match["code"] or f"\\{match['markup']}"

    return re.sub(r"(?P<code>`[^`]+`)|(?P<option>\B--[a-z][a-z0-9-]*)|(?P<markup>[\\*_<>\[\]&#])", replace, plain)


def _definitions(meanings: Mapping[str, str]) -> Blocks:
    for term, meaning in meanings.items():
        yield f"`{term}`\n: {prose(meaning)}"


def _search_entry(name: str) -> str:
    """Return a main index entry, which ranks the following heading first in searches for ``name``."""
    return _fenced(f"{{index}} ! {name}", "")


def _fenced(kind: str, content: str) -> str:
    """Return a fenced block. ``kind`` is either a language or a Sphinx directive such as ``{confval} NAME``."""
    return f"```{kind}\n{content.rstrip()}\n```"
