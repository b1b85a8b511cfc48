"""``replicad-cli quarantine``: list, show and resubmit quarantined records.

:mod:`replicad.admin.quarantine` reads them, and :mod:`replicad.cli.resubmit` posts them.

The *quarantine* has the records that a node removed from its log, because the cluster went on without them. Each
removal is an *entry*: a file with the records, and a signed *manifest* that describes them.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

import click

from replicad.admin.quarantine import entry_batches, entry_messages, entry_named, quarantine_entries, require_proven
from replicad.cli.connect import find_encryption
from replicad.cli.errors import Failure
from replicad.cli.listing import KEY_FILE_HELP
from replicad.cli.options import (
    CommandGroup,
    Session,
    common_options,
    config_option,
    epilog,
    key_file_option,
    output_option,
    write_concern_option,
)
from replicad.cli.output import Output
from replicad.cli.resubmit import post_again
from replicad.config.file import load_for_tool
from replicad.errors import CorruptionError, ExitCode
from replicad.storage.quarantine import QuarantineEntry
from replicad.wire.json_text import time_text

COLUMNS = ("ENTRY", "STATE", "OFFSETS", "RECORDS", "EPOCH", "TIME", "REASON")


_config_option = config_option("Config of the node on this host.")


@click.group("quarantine", cls=CommandGroup, no_args_is_help=False)
@output_option
def command() -> None:
    """List, show and resubmit quarantined records.

    When a failed master returns, it may have records that no other node has. It moves them from its log to
    DATA/quarantine. No majority has acknowledged them, but posts with write concern 1 may be among them. replicad never
    deletes an entry. Delete its two files when you no longer need them.

    Run these commands on the node's host, as root or as the daemon's user. The node may run.
    """


@command.command(
    "list",
    epilog=epilog(
        """\
States: proven (signed by the node and intact), damaged (changed, or without
  a valid signature), unfinished (a crash interrupted the move; the records
  are still in the log).
JSON fields: entry, state, fault, node, epoch, first_offset, end, records,
  batches, time, reason, key_id.
Exit code 10: an entry is damaged.""",
        """\
Examples:
  # List the entries of this host's node
  replicad-cli quarantine list

  # Print only the names of the entries
  replicad-cli quarantine list --output json | jq -r .entry""",
    ),
)
@_config_option
@output_option
@click.pass_obj
def list_(session: Session, *, config_file: Path) -> None:
    """List the entries and verify each of them."""
    output = Output(session)
    # These commands neither sign nor connect (dial) as the node, so the config may lack its private keys.
    entries = quarantine_entries(load_for_tool(config_file))
    output.table(COLUMNS, [(_row(entry), _fields(entry)) for entry in entries])
    if not entries and not session.json:
        output.write("the quarantine is empty\n")
    output.flush()
    damaged = [entry for entry in entries if entry.state == "damaged"]
    if damaged:
        raise Failure(
            "; ".join(entry.fault for entry in damaged),
            exit_code=ExitCode.VERIFY_FAILED,
            remedy="keep the files; ask the client that posted the messages to post them again",
        )


@command.command(
    "show",
    epilog=epilog(
        """\
The output formats are those of `replicad-cli list`.
Exit code 10: the entry is damaged. If only its signature is missing or
  invalid, the records are printed, but anyone may have written them.""",
        """\
Examples:
  # Show the records of an entry from `quarantine list`
  replicad-cli quarantine show 3-1207-1310-0

  # Save them, as one JSON object per line
  replicad-cli quarantine show 3-1207-1310-0 --output json > lost.jsonl""",
    ),
)
@click.argument("name", metavar="ENTRY")
@_config_option
@key_file_option(KEY_FILE_HELP)
@output_option
@click.pass_obj
def show(session: Session, *, name: str, config_file: Path, key_file: Path | None) -> None:
    """Print the records of an entry, with their former offsets."""
    output = Output(session)
    encryption = find_encryption(key_file)
    config = load_for_tool(config_file)
    entry = entry_named(config, name)
    try:
        for records in entry_batches(config, entry):
            output.records(map(encryption.open, records) if encryption else records)
    except CorruptionError:
        require_proven(entry)  # if the damage is known, report it as a failed verification, not as a disk error
        raise
    require_proven(entry)  # only now, so that the records of an entry without a valid signature can be read


@command.command(
    "resubmit",
    epilog=epilog(
        """\
You can repeat the command safely: messages that are already in the log, also
  those that their client posted again, are not posted twice.
JSON fields, one object per message: id, was_at, offset, result (posted,
  present, or conflict: the id belongs to a message with different content).
Exit code 6: there are conflicts; all other messages were posted.""",
        """\
Examples:
  # Post the messages of an entry again
  replicad-cli quarantine resubmit 3-1207-1310-0

  # Wait until all nodes have them, and list the results
  replicad-cli quarantine resubmit 3-1207-1310-0 -w all --output json""",
    ),
)
@click.argument("name", metavar="ENTRY")
@_config_option
@write_concern_option("majority", "How many nodes must store each message.")
@click.option("--yes", is_flag=True, help="Do not ask if the records are older than the begin of the log.")
@partial(common_options, address_help="REPLICAD_ADDRESS, else the config's nodes", ca_help="the config's CA")
@click.pass_obj
def resubmit(session: Session, *, name: str, config_file: Path, write_concern: str, yes: bool) -> None:
    """Post the messages of an entry again.

    They keep their ids and headers, and get new offsets at the end of the log. Their author is now the principal of
    AUTH_TOKEN. The entry stays in quarantine.
    """
    config = load_for_tool(config_file)
    entry = entry_named(config, name)
    require_proven(entry)
    post_again(session, config, entry_messages(config, entry), write_concern=write_concern, is_confirmed=yes)


def _row(entry: QuarantineEntry) -> tuple[str, ...]:
    """Return the cells for COLUMNS. Without a manifest, which describes the records, only the fault is known."""
    manifest = entry.manifest
    if manifest is None:
        return (entry.name, entry.state, "", "", "", "", entry.fault)
    return (
        entry.name,
        entry.state,
        f"{manifest.first_offset}-{manifest.end - 1}",
        str(manifest.end - manifest.first_offset),
        str(manifest.epoch),
        time_text(manifest.time_ms) if manifest.time_ms else "",
        manifest.reason,
    )


def _fields(entry: QuarantineEntry) -> dict[str, object]:
    manifest = entry.manifest
    fields: dict[str, object] = {"entry": entry.name, "state": entry.state, "fault": entry.fault or None}
    if manifest is not None:
        fields |= {
            "node": manifest.node,
            "epoch": manifest.epoch,
            "first_offset": manifest.first_offset,
            "end": manifest.end,
            "records": manifest.end - manifest.first_offset,
            "batches": manifest.batches,
            "time": time_text(manifest.time_ms) if manifest.time_ms else None,
            "reason": manifest.reason,
            "key_id": manifest.key_id or None,
        }
    return fields
