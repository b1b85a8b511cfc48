"""The ``replicad-cli quarantine`` commands.

Each truncation creates one quarantine *entry*, which consists of a record file and a signed manifest.
:mod:`replicad.admin.quarantine` reads the entries, and :mod:`replicad.cli.resubmit` reposts their records.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

import click

from replicad.admin.quarantine import (
    covering_orders,
    entry_batches,
    entry_messages,
    entry_named,
    quarantine_entries,
    require_proven,
)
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
from replicad.text.json_text import time_text

COLUMNS = ("ENTRY", "STATE", "OFFSETS", "RECORDS", "EPOCH", "TIME", "REASON")


_config_option = config_option("Config of the local node.")


@click.group("quarantine", cls=CommandGroup, no_args_is_help=False)
@output_option
def command() -> None:
    """List, show and resubmit quarantined records.

    When a failed master rejoins the cluster, it may have records that were never replicated to another node. It moves
    these records from its log to a new entry in DATA/quarantine. The records never reached a majority, but may include
    posts that were acknowledged with write concern 1.

    Quarantine entries are never deleted automatically. When you no longer need an entry, delete its record file and its
    manifest.

    Run these commands on the node's host, as root or as the daemon user. You do not need to stop the node.
    """


@command.command(
    "list",
    epilog=epilog(
        """\
States: proven (signed by the node and intact), damaged (modified, or missing
  a valid signature), unfinished (a crash interrupted the move; the records
  are still in the log).
JSON fields: entry, state, fault, node, epoch, first_offset, end, records,
  batches, time, reason, key_id.
Exit code 10: an entry is corrupt.""",
        """\
Examples:
  # List the local node's entries
  replicad-cli quarantine list

  # Print only the entry names
  replicad-cli quarantine list --output json | jq -r .entry""",
    ),
)
@_config_option
@output_option
@click.pass_obj
def list_(session: Session, *, config_file: Path) -> None:
    """List and verify the quarantine entries."""
    output = Output(session)
    # These commands never sign or authenticate as the node, so the node's private keys are not required.
    entries = quarantine_entries(load_for_tool(config_file))
    output.table(COLUMNS, [(_row(entry), _fields(entry)) for entry in entries])
    if not entries and not session.json:
        output.write("the quarantine is empty\n")
    output.flush()
    corrupt = [entry for entry in entries if entry.state == "damaged"]
    if corrupt:
        raise Failure(
            "; ".join(entry.fault for entry in corrupt),
            exit_code=ExitCode.VERIFY_FAILED,
            remedy="keep the files; have the original client repost the messages",
        )


@command.command(
    "show",
    epilog=epilog(
        """\
The output formats are the same as for `replicad-cli list`.
Exit code 10: the entry is corrupt. If only its signature is missing or
  invalid, the records are still printed, but anyone could have written them.""",
        """\
Examples:
  # Show the records of an entry from `quarantine list`
  replicad-cli quarantine show 3-1207-1310-0

  # Save them as one JSON object per line
  replicad-cli quarantine show 3-1207-1310-0 --output json > lost.jsonl""",
    ),
)
@click.argument("name", metavar="ENTRY")
@_config_option
@key_file_option(KEY_FILE_HELP)
@output_option
@click.pass_obj
def show(session: Session, *, name: str, config_file: Path, key_file: Path | None) -> None:
    """Print the records in a quarantine entry, with their original offsets.

    A record that one of the node's erasure orders covers appears as erased, although the entry still contains it.
    """
    output = Output(session)
    encryption = find_encryption(key_file)
    config = load_for_tool(config_file)
    entry = entry_named(config, name)
    try:
        for records in entry_batches(config, entry, covering_orders(config, output.warn)):
            output.records(map(encryption.open, records) if encryption else records)
    except CorruptionError:
        require_proven(entry)  # report known corruption as a verification failure, not a disk error
        raise
    require_proven(entry)  # checked last, so that an entry without a valid signature can still be read


@command.command(
    "resubmit",
    epilog=epilog(
        """\
The command is safe to repeat: it skips messages that are already in the log,
  including any that the original client has reposted. It also skips erased
  records and those that one of the node's erasure orders covers.
JSON fields, one object per message: id, was_at, offset, result (posted,
  present, erased, or conflict: the ID belongs to a different message).
Exit code 6: there are conflicts; all other messages were posted.""",
        """\
Examples:
  # Repost the messages in an entry
  replicad-cli quarantine resubmit 3-1207-1310-0

  # Wait until all nodes have them, and list the results
  replicad-cli quarantine resubmit 3-1207-1310-0 -w all --output json""",
    ),
)
@click.argument("name", metavar="ENTRY")
@_config_option
@write_concern_option("majority", "Number of nodes that must store each message.")
@click.option("--yes", is_flag=True, help="Skip the confirmation for records below the log's start offset.")
@partial(common_options, address_help="REPLICAD_ADDRESS, else the config's nodes", ca_help="the config's CA")
@click.pass_obj
def resubmit(session: Session, *, name: str, config_file: Path, write_concern: str, yes: bool) -> None:
    """Repost the messages in a quarantine entry.

    The messages keep their IDs and headers but are appended at new offsets, and the principal identified by AUTH_TOKEN
    becomes their author. The added header resubmitted_for names the original author. The entry is not deleted.
    """
    config = load_for_tool(config_file)
    entry = entry_named(config, name)
    require_proven(entry)
    post_again(session, config, entry_messages(config, entry), write_concern=write_concern, is_confirmed=yes)


def _row(entry: QuarantineEntry) -> tuple[str, ...]:
    """Return the table row for a quarantine entry. If its manifest cannot be read, the row shows the error instead."""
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
