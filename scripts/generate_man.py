"""Generate the man pages replicad.8, replicad.yaml.5, replicad-cli.1 and replicad-gateway.8.

Options, configuration keys, events and exit codes come from the code. Needs only the runtime dependencies.
"""

from __future__ import annotations

import argparse
import os
import re
import sys
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import click

from replicad import __version__
from replicad.cli.errors import EXIT_CODES
from replicad.cli.main import PROGRAM, cli
from replicad.config.model import Config
from replicad.config.sections import Section, Sections, keys_of, path_text, walk_keys
from replicad.config.units import DURATION_UNITS, SIZE_UNITS
from replicad.daemon import command
from replicad.dev import commands as dev
from replicad.errors import ExitCode
from replicad.files import DEFAULT_CONFIG
from replicad.gateway import command as gateway
from replicad.process.events import EVENTS
from scripts.roff import Page, bold, italic, text

DAEMON_EXIT_CODES = (ExitCode.OK, ExitCode.FAILED, ExitCode.USAGE, ExitCode.CONFIG, ExitCode.STORAGE)

ENVIRONMENT = {
    "PORT": "The port to listen on; overrides the port in listen of the configuration.",
    "MACHINE_ID": "The name of this node; overrides node in the configuration.",
    "AUTH_TOKEN": "A single token for all clients and nodes, the same on all nodes.",
    "CREDENTIALS_DIRECTORY": "Set by systemd. The directory may contain the signing key, node.key, and the"
    " TLS key, tls.key.",
    "NOTIFY_SOCKET, WATCHDOG_USEC, JOURNAL_STREAM": "Set by systemd; see sd_notify(3) and systemd.exec(5).",
}


def main() -> int:
    parser = argparse.ArgumentParser(description="Generate the man pages.")
    parser.add_argument("outdir", type=Path, help="output directory; created if missing")
    outdir: Path = parser.parse_args().outdir
    outdir.mkdir(parents=True, exist_ok=True)
    for name, content in pages().items():
        (outdir / name).write_text(content, encoding="utf-8")
    return 0


def pages() -> dict[str, str]:
    """Return the content of each page by file name."""
    return {
        "replicad.8": daemon_page(),
        "replicad.yaml.5": config_page(),
        "replicad-cli.1": cli_page(),
        "replicad-gateway.8": gateway_page(),
    }


def begin(name: str, section: int, summary: str) -> Page:
    epoch = os.environ.get("SOURCE_DATE_EPOCH")  # for reproducible builds
    date = time.strftime("%Y-%m-%d", time.gmtime(int(epoch))) if epoch else ""
    page = Page(name, section, date=date, source=f"replicad {__version__}")
    page.section("NAME")
    page.paragraph(f"{text(name)} \\- {text(summary)}")
    return page


# --- replicad(8) ------------------------------------------------------------------------------------------------------


def daemon_page() -> str:
    page = begin("replicad", 8, "a replicated, signed audit log: the node's daemon")
    page.section("SYNOPSIS")
    page.synopsis("replicad", "[--config FILE] [--check-config]")
    page.synopsis("replicad dev", "[OPTION]...")
    page.section("DESCRIPTION")
    page.prose(
        "`replicad` keeps a log that is replicated from one master to its workers. A node is one daemon with one config"
        " file, replicad.yaml(5). The master puts messages in order, signs and stores them, and sends them to the"
        " workers; a post is answered when as many nodes as it asks for have it on disk. Clients use replicad-cli(1)."
    )
    page.prose(
        "A new cluster needs `replicad-cli init` once, on the node with `role: master`. With three or more voters, the"
        " nodes elect a new master if the old one fails. Never start a node from a snapshot or an older copy of its"
        " data directory: acknowledged records can be lost. An empty data directory is safe."
    )
    page.prose("`replicad dev` runs a whole cluster on this machine, for trying it out; see `replicad dev --help`.")
    page.section("OPTIONS")
    click_options(page, command.command)
    page.subsection("replicad dev")
    click_options(page, dev.dev)
    page.section("SIGNALS")
    page.tagged(
        bold("SIGTERM, SIGINT"),
        text(
            "Refuse new posts, finish pending ones, and exit with 0 within 10 s. With automatic failover, a master"
            " first hands over to another node."
        ),
    )
    page.tagged(
        bold("SIGHUP"),
        text(
            "Reload the configuration. replicad.yaml(5) shows which keys can be reloaded. For other changed keys, the"
            " node logs a warning and needs a restart. A configuration with errors is not applied."
        ),
    )
    page.section("UNDER SYSTEMD")
    page.prose(
        "`systemctl start` returns when the node follows a master or is the master, and at the latest 3 s after it"
        " listens. `systemctl status` shows what the node waits for. `replicad-cli status` exits with 0 when the"
        " cluster accepts posts."
    )
    page.prose(
        "The watchdog restarts a node whose event loop or disk hangs. After a failed start, `systemctl status` shows"
        " the reason. With python3-systemd, log messages have additional fields in the journal:"
    )
    page.literal("journalctl -u replicad PEER=node-2\njournalctl -u replicad EVENT=refused -o verbose")
    page.section("ENVIRONMENT")
    for name, meaning in ENVIRONMENT.items():
        page.tagged(bold(name), text(meaning))
    page.section("FILES")
    page.tagged(italic(DEFAULT_CONFIG), text("The default configuration file; see replicad.yaml(5)."))
    page.tagged(italic("/var/lib/replicad"), text("The data directory of the packaged configuration."))
    retried = {ExitCode.TRY_AGAIN: "the address or the data directory is in use; systemd tries again"}
    exit_status(page, dict(sorted(({code: EXIT_CODES[code] for code in DAEMON_EXIT_CODES} | retried).items())))
    page.prose("A node also exits with 3 if it was removed from the cluster, or if another instance of it runs.")
    page.section("EVENTS")
    page.prose(
        "The log has one line for each event. Events marked with * can repeat often. The log has the first 10 with the"
        " same peer and reason, then one every 10 minutes; its field left_out is the number of events left out before"
        " it. The number below an event is its MESSAGE_ID in the journal."
    )
    for event, kind in EVENTS.items():
        page.tagged(f"{bold(event)}{' *' if kind.repeats else ''}", f"{text(kind.meaning)}\n.br\n{kind.message_id}")
    see_also(page, "replicad.yaml(5)", "replicad-cli(1)", "journalctl(1)", "systemctl(1)")
    return page.content()


# --- replicad.yaml(5) -------------------------------------------------------------------------------------------------


def config_page() -> str:
    page = begin("replicad.yaml", 5, "configuration file of a replicad node")
    page.section("SYNOPSIS")
    page.paragraph(italic(DEFAULT_CONFIG))
    page.section("DESCRIPTION")
    page.prose(
        "The file contains a YAML mapping. Keys without a default are required. `replicad --config FILE --check-config`"
        " reports all errors with their lines and remedies."
    )
    page.prose(
        f"Durations are written like 500ms, 5s, 2m or 1h ({', '.join(DURATION_UNITS)}), or as a number of seconds;"
        f" sizes like 512KiB or 1MiB ({', '.join(SIZE_UNITS)}), or as a number of bytes."
    )
    page.prose(
        "`systemctl reload replicad` (SIGHUP) applies changes of keys with `Reload: yes`. Changes of other keys need a"
        " restart."
    )
    for heading, paths in (("KEYS", top_keys()), *sections()):
        if heading == "KEYS":
            page.section(heading)
        else:
            page.subsection(heading)
        for path in paths:
            describe_key(page, path)
    page.section("ENVIRONMENT")
    for name in ("PORT", "MACHINE_ID", "AUTH_TOKEN", "CREDENTIALS_DIRECTORY"):
        page.tagged(bold(name), text(ENVIRONMENT[name]))
    page.section("EXAMPLES")
    page.prose(
        "A cluster of one node; run `replicad-cli init` before its first start. More examples are in"
        " /usr/share/doc/replicad/examples."
    )
    page.literal(
        "cluster: example\nnode: node-1\nrole: master\nlisten: 127.0.0.1:50052\ndata_dir: /var/lib/replicad\n"
        "key: /etc/replicad/node.key\nnodes:\n  - name: node-1\n    address: 127.0.0.1:50052\n"
        "    public_key: node-1+...        # from: replicad-cli keys generate node-1"
    )
    see_also(page, "replicad(8)", "replicad-cli(1)")
    return page.content()


def top_keys() -> list[tuple[str | int, ...]]:
    return [(key.name,) for key in keys_of(Config)]


def sections() -> Iterator[tuple[str, list[tuple[str | int, ...]]]]:
    """Yield each section's heading and the paths of its keys."""
    for path, key in walk_keys(Config):
        name = path_text(path).replace("[0]", "[]")
        match key.kind:
            case Section(of=of):
                yield f"Keys of {name}", [(*path, inner.name) for inner in keys_of(of)]
            case Sections(of=of):
                yield f"Keys of each of {name}", [(*path, 0, inner.name) for inner in keys_of(of)]


def describe_key(page: Page, path: tuple[str | int, ...]) -> None:
    key = dict(walk_keys(Config))[path]
    kind = key.kind
    facts = {"Value": kind.form()}
    if not isinstance(kind, Section):
        facts["Default"] = "none, required" if key.required else kind.show(key.default)
        facts["Reload"] = "yes" if kind.live else "needs a restart"
    line = ". ".join(f"{name}: {fact}" for name, fact in facts.items())
    page.tagged(bold(path_text(path).replace("[0]", "[]")), f"{text(kind.doc)}\n.br\n{text(line)}.")


# --- replicad-cli(1) --------------------------------------------------------------------------------------------------


def cli_page() -> str:
    page = begin("replicad-cli", 1, "post and read messages, and manage a replicad cluster")
    root = click.Context(cli, info_name=PROGRAM, **cli.context_settings)
    page.section("SYNOPSIS")
    page.synopsis(PROGRAM, " ".join(cli.collect_usage_pieces(root)))
    page.section("DESCRIPTION")
    help_text(page, cli)
    page.section("OPTIONS")
    click_options(page, cli, root)
    page.section("COMMANDS")
    for name in cli.list_commands(root):
        command = cli.get_command(root, name)
        if command is not None:
            describe_command(page, command, root)
    exit_status(page, {int(code): meaning for code, meaning in EXIT_CODES.items()})
    blocks(page, cli, but=("Exit codes",))
    see_also(page, "replicad(8)", "replicad.yaml(5)")
    return page.content()


def describe_command(page: Page, command: click.Command, parent: click.Context) -> None:
    context = click.Context(command, info_name=command.name, parent=parent)
    usage = " ".join(command.collect_usage_pieces(context))
    page.subsection(context.command_path.removeprefix(f"{PROGRAM} "))
    page.synopsis(context.command_path, usage)
    help_text(page, command)
    click_options(page, command, context)
    blocks(page, command)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            if inner is not None:
                describe_command(page, inner, context)


def click_options(page: Page, command: click.Command, context: click.Context | None = None) -> None:
    context = context or click.Context(command, help_option_names=["-h", "--help"])
    for parameter in command.get_params(context):
        record = None if isinstance(parameter, click.Argument) else parameter.get_help_record(context)
        if record is not None:  # arguments are described in the text
            option, effect = record
            page.tagged(bold(option), text(re.sub(r"\s+\[(.*)\]$", r" (\1)", effect)))


def help_text(page: Page, command: click.Command) -> None:
    for paragraph in (command.help or "").split("\n\n"):
        page.prose(" ".join(paragraph.split()))


def blocks(page: Page, command: click.Command, *, but: tuple[str, ...] = ()) -> None:
    """Add the paragraphs after the options: as sections for the program, else as literal text."""
    for block in (command.epilog or "").split("\b\n")[1:]:
        heading, _, body = block.strip("\n").partition("\n")
        title = heading.removesuffix(":")
        if title in but:
            continue
        if not (heading.endswith(":") and body):
            for paragraph in re.split(r"\n(?=\S)", block.strip()) if command is not cli else ():
                page.prose(" ".join(paragraph.split()))
        elif command is cli:
            page.section(title.upper())
            page.literal(body)
        else:
            page.prose(heading)
            page.literal(body)


# --- replicad-gateway(8) ----------------------------------------------------------------------------------------------


def gateway_page() -> str:
    page = begin("replicad-gateway", 8, "post and read the messages of a replicad cluster over HTTP")
    page.section("SYNOPSIS")
    page.synopsis("replicad-gateway", "[OPTION]...")
    page.section("DESCRIPTION")
    page.prose(f"{gateway.command.help} {gateway.command.epilog}")
    page.prose(
        "SIGTERM and SIGINT stop the gateway after the open requests. `systemctl start` returns when it listens, also"
        " if no node answers. replicad(8) lists its log events."
    )
    page.section("OPTIONS")
    click_options(page, gateway.command)
    page.section("FILES")
    page.tagged(italic("/etc/default/replicad-gateway"), text("The environment variables of the service."))
    page.tagged(italic("/usr/share/doc/replicad-gateway/docs/operate/gateway.md"), text("How to set up the service."))
    codes = {int(code): EXIT_CODES[code] for code in (ExitCode.OK, ExitCode.USAGE, ExitCode.CONFIG)}
    exit_status(page, codes | {ExitCode.TRY_AGAIN: "the address is in use; systemd tries again"})
    see_also(page, "replicad(8)", "replicad-cli(1)", "curl(1)")
    return page.content()


# --- common parts -----------------------------------------------------------------------------------------------------


def exit_status(page: Page, codes: dict[int, str]) -> None:
    page.section("EXIT STATUS")
    for code, meaning in codes.items():
        page.tagged(bold(str(int(code))), text(meaning))


def see_also(page: Page, *others: str) -> None:
    page.section("SEE ALSO")
    page.paragraph(",\n".join(re.sub(r"(.*)(\(\d\))", lambda m: f"{bold(m[1])}{m[2]}", other) for other in others))


if __name__ == "__main__":
    sys.exit(main())
