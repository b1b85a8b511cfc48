"""Generate the man pages for the programs and replicad.yaml.

Options, configuration keys, events and exit codes are extracted from the code. Only the runtime dependencies are
required.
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
from replicad.cli.archive import command as archive
from replicad.cli.errors import EXIT_CODES
from replicad.cli.main import PROGRAM, cli
from replicad.config.model import Config
from replicad.config.sections import Section, Sections, keys_of, walk_keys
from replicad.dev import commands as dev
from replicad.errors import ExitCode
from replicad.files import DEFAULT_CONFIG
from replicad.gateway import command as gateway
from replicad.process.events import EVENTS
from replicad.server.daemon import command
from scripts import reference
from scripts.roff import Page, bold, italic, text

DAEMON_EXIT_CODES = (ExitCode.OK, ExitCode.FAILED, ExitCode.USAGE, ExitCode.CONFIG, ExitCode.STORAGE)

ENVIRONMENT = {
    **reference.CONFIG_ENVIRONMENT,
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
        "replicad-archive.8": archive_page(),
        "replicad-import.8": import_page(),
    }


def new_page(name: str, section: int, summary: str) -> Page:
    epoch = os.environ.get("SOURCE_DATE_EPOCH")  # for reproducible builds
    date = time.strftime("%Y-%m-%d", time.gmtime(int(epoch))) if epoch else ""
    page = Page(name, section, date=date, source=f"replicad {__version__}")
    page.section("NAME")
    page.paragraph(f"{text(name)} \\- {text(summary)}")
    return page


# --- replicad(8) ------------------------------------------------------------------------------------------------------


def daemon_page() -> str:
    page = new_page("replicad", 8, "daemon for a replicated, tamper-evident audit log")
    page.section("SYNOPSIS")
    page.synopsis("replicad", "[--config FILE] [--check-config]")
    page.synopsis("replicad dev", "[OPTION]...")
    page.section("DESCRIPTION")
    page.prose(
        "`replicad` maintains a log that is replicated from a master to its workers. Each node runs one daemon,"
        " configured in replicad.yaml(5). The master orders, signs and stores messages and sends them to the workers."
        " A post is acknowledged once it is on disk on the requested number of nodes. Use replicad-cli(1) as a client."
    )
    page.prose(
        "To initialize a new cluster, run `replicad-cli init` once on the node with `role: master`. Clusters with three"
        " or more voters elect a new master if the current one fails. Never start a node from a snapshot or an older"
        " copy of its data directory, because acknowledged records can be lost. Starting with an empty data directory"
        " is safe."
    )
    page.prose("`replicad dev` runs a complete test cluster on this machine; see `replicad dev --help`.")
    page.section("OPTIONS")
    click_options(page, reference.program_context(command.command))
    page.subsection("replicad dev")
    click_options(page, reference.program_context(dev.dev))
    page.section("SIGNALS")
    page.tagged(
        bold("SIGTERM, SIGINT"),
        text(
            "Reject new posts, finish pending ones, and exit with status 0 within 10 s. If automatic failover is"
            " enabled, a master first hands over to another node."
        ),
    )
    page.tagged(
        bold("SIGHUP"),
        text(
            "Reload the configuration. replicad.yaml(5) shows which keys can be reloaded. Changes to other keys log a"
            " warning and require a restart. An invalid configuration is not applied."
        ),
    )
    page.section("UNDER SYSTEMD")
    page.prose(
        "`systemctl start` blocks until the node has found a master or become the master, but for no more than 3 s"
        " after it starts listening. `systemctl status` shows what the node is waiting for. `replicad-cli status`"
        " exits with status 0 once the cluster accepts posts."
    )
    page.prose(
        "The watchdog restarts a node whose event loop or disk hangs. After a failed start, `systemctl status` shows"
        " the reason. Journal entries include structured fields that you can filter on:"
    )
    page.literal("journalctl -u replicad PEER=node-2\njournalctl -u replicad EVENT=refused -o verbose")
    page.section("ENVIRONMENT")
    for name, meaning in ENVIRONMENT.items():
        page.tagged(bold(name), text(meaning))
    page.section("FILES")
    page.tagged(italic(DEFAULT_CONFIG), text("The default configuration file; see replicad.yaml(5)."))
    page.tagged(italic("/var/lib/replicad"), text("The data directory in the packaged configuration."))
    retried = {ExitCode.TRY_AGAIN: "the address or data directory is in use; systemd will retry"}
    exit_status(page, dict(sorted(({code: EXIT_CODES[code] for code in DAEMON_EXIT_CODES} | retried).items())))
    page.prose("Status 3 can also mean that the node was removed from the cluster or is already running elsewhere.")
    page.section("EVENTS")
    page.prose(reference.EVENTS_INTRODUCTION)
    for event, kind in EVENTS.items():
        page.tagged(f"{bold(event)}{' *' if kind.repeats else ''}", f"{text(kind.meaning)}\n.br\n{kind.message_id}")
    see_also(page, "replicad.yaml(5)", "replicad-cli(1)", "journalctl(1)", "systemctl(1)")
    return page.content()


# --- replicad.yaml(5) -------------------------------------------------------------------------------------------------


def config_page() -> str:
    page = new_page("replicad.yaml", 5, "replicad node configuration file")
    page.section("SYNOPSIS")
    page.paragraph(italic(DEFAULT_CONFIG))
    page.section("DESCRIPTION")
    for paragraph in reference.CONFIG_INTRODUCTION:
        page.prose(paragraph)
    for heading, paths in (("KEYS", top_keys()), *sections()):
        if heading == "KEYS":
            page.section(heading)
        else:
            page.subsection(heading)
        for path in paths:
            describe_key(page, path)
    page.section("ENVIRONMENT")
    for name, meaning in reference.CONFIG_ENVIRONMENT.items():
        page.tagged(bold(name), text(meaning))
    page.section("EXAMPLES")
    page.prose(
        "This configures a single-node cluster. Run `replicad-cli init` before starting it. More examples are in"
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
        name = reference.key_name(path)
        match key.kind:
            case Section(of=of):
                yield f"Keys in {name}", [(*path, inner.name) for inner in keys_of(of)]
            case Sections(of=of):
                yield f"Keys in each {name} entry", [(*path, 0, inner.name) for inner in keys_of(of)]


def describe_key(page: Page, path: tuple[str | int, ...]) -> None:
    key = dict(walk_keys(Config))[path]
    line = ". ".join(f"{name}: {fact}" for name, fact in reference.key_facts(key).items())
    page.tagged(bold(reference.key_name(path)), f"{text(key.kind.doc)}\n.br\n{text(line)}.")


# --- replicad-cli(1) --------------------------------------------------------------------------------------------------


def cli_page() -> str:
    page = new_page("replicad-cli", 1, "post and read messages, and manage a replicad cluster")
    root = reference.program_context(cli)
    page.section("SYNOPSIS")
    page.synopsis(PROGRAM, reference.usage(root))
    page.section("DESCRIPTION")
    help_text(page, cli)
    page.section("OPTIONS")
    click_options(page, root)
    page.section("COMMANDS")
    for context in reference.subcommands(root):
        describe_command(page, context)
    exit_status(page, {int(code): meaning for code, meaning in EXIT_CODES.items()})
    for note in reference.notes(cli):
        if note.literal and note.prose != "Exit codes:":
            page.section(note.prose.removesuffix(":").upper())
            page.literal(note.literal)
    see_also(page, "replicad(8)", "replicad.yaml(5)")
    return page.content()


def describe_command(page: Page, context: click.Context) -> None:
    page.subsection(context.command_path.removeprefix(f"{context.find_root().command_path} "))
    page.synopsis(context.command_path, reference.usage(context))
    help_text(page, context.command)
    click_options(page, context)
    help_notes(page, context.command)


def help_notes(page: Page, command: click.Command) -> None:
    for note in reference.notes(command):
        page.prose(note.prose)
        if note.literal:
            page.literal(note.literal)


def click_options(page: Page, context: click.Context) -> None:
    for option, effect in reference.options(context).items():
        page.tagged(bold(option), text(effect))


def help_text(page: Page, command: click.Command) -> None:
    for paragraph in reference.description(command):
        page.prose(paragraph)


# --- replicad-gateway(8) ----------------------------------------------------------------------------------------------


def gateway_page() -> str:
    page = new_page("replicad-gateway", 8, "HTTP gateway for a replicad cluster")
    page.section("SYNOPSIS")
    page.synopsis("replicad-gateway", "[OPTION]...")
    page.section("DESCRIPTION")
    page.prose(f"{gateway.command.help} {gateway.command.epilog}")
    page.prose(
        "On SIGTERM or SIGINT, the gateway finishes pending requests and exits. `systemctl start` returns once the"
        " gateway is listening, even if no node is reachable. Log events are listed in replicad(8)."
    )
    page.section("OPTIONS")
    click_options(page, reference.program_context(gateway.command))
    page.section("FILES")
    page.tagged(italic("/etc/default/replicad-gateway"), text("Environment variables for the service."))
    page.tagged(italic("/usr/share/doc/replicad-gateway/docs/operate/gateway.md"), text("How to set up the service."))
    codes = {int(code): EXIT_CODES[code] for code in (ExitCode.OK, ExitCode.USAGE, ExitCode.CONFIG)}
    exit_status(page, codes | {ExitCode.TRY_AGAIN: "the address is in use; systemd will retry"})
    see_also(page, "replicad(8)", "replicad-cli(1)", "curl(1)")
    return page.content()


# --- replicad-archive(8) ----------------------------------------------------------------------------------------------


def archive_page() -> str:
    page = new_page(archive.PROGRAM, 8, "archive a replicad log as verifiable Parquet files")
    root = reference.program_context(archive.program)
    page.section("SYNOPSIS")
    page.synopsis(archive.PROGRAM, reference.usage(root))
    page.section("DESCRIPTION")
    help_text(page, archive.program)
    help_notes(page, archive.program)
    page.section("OPTIONS")
    click_options(page, root)
    page.section("COMMANDS")
    for context in reference.subcommands(root):
        describe_command(page, context)
    see_also(page, "replicad(8)", "replicad-cli(1)")
    return page.content()


# --- replicad-import(8) -----------------------------------------------------------------------------------------------


def import_page() -> str:
    page = new_page("replicad-import", 8, "run a scheduled replicad import by hand")
    page.section("SYNOPSIS")
    page.synopsis("replicad-import", "NAME [OPTION]...")
    page.section("DESCRIPTION")
    page.prose(
        "`replicad-import@NAME.timer` imports the new objects of a bucket, or the new files of a directory, every five"
        " minutes. A run that takes more than six hours is stopped, and the next one resumes it."
    )
    page.prose(
        "`replicad-import` runs that import once, with the same token, options, user and sandbox, so the log"
        " deduplicates what it still contains. Records that retention has deleted are stored again."
        " It adds `--allow-undated` and the given options of `replicad-cli import`, and returns that command's"
        " output and exit status. It sends no heartbeat, and uses the import's state and look-back period only with"
        " `--missed`. It requires root and D-Bus."
    )
    page.section("EXAMPLES")
    page.literal(
        "replicad-import cloudtrail --check              # test the access\n"
        "replicad-import cloudtrail --modified-since 1y  # import older objects\n"
        "replicad-import cloudtrail --missed import      # fill a reported gap"
    )
    page.section("FILES")
    page.tagged(italic("/etc/replicad-import/NAME"), text("The settings. They contain secrets, so use mode 0600."))
    page.tagged(italic("/usr/share/replicad-cli/replicad-import.environment"), text("Commented example settings."))
    page.tagged(italic("/var/lib/replicad-import/NAME"), text("The state of the scheduled runs."))
    see_also(page, "replicad-cli(1)", "systemd-run(1)")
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
