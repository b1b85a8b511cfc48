"""``replicad-cli quarantine``: list, show, export and resubmit quarantined records.

:mod:`replicad.storage.quarantine` verifies them, and :mod:`replicad.cli.resubmit` posts them.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from replicad.cli.errors import Failure, file_failure
from replicad.cli.listing import KEY_FILE_HELP
from replicad.cli.options import (
    FilePath,
    Group,
    Session,
    common_options,
    config_option,
    epilog,
    key_file_option,
    output_option,
    write_concern_option,
)
from replicad.cli.output import Output, count_text
from replicad.config.file import load_config
from replicad.config.model import Config
from replicad.errors import ExitCode
from replicad.wire.json_text import record_json, time_text

if TYPE_CHECKING:
    from replicad.storage.quarantine import QuarantineEntry
    from replicad.wire.records import Record

COLUMNS = ("ENTRY", "STATE", "OFFSETS", "RECORDS", "EPOCH", "TIME", "REASON")


_config_option = config_option("Config of the node on this host.")


@click.group("quarantine", cls=Group, no_args_is_help=False)
@output_option
def command() -> None:
    """List, export and resubmit quarantined records.

    When a failed master returns, it may have records that no other node has. It moves them from its log to
    DATA/quarantine. No majority has acknowledged them, but posts with write concern 1 may be among them. replicad never
    deletes an entry. Delete its two files when you no longer need them.

    Run these commands on the node's host, as root or as the daemon's user. The node may run.
    """


@command.command(
    "list",
    epilog=epilog(
        """\
States: proven (signed by the node and intact), unsigned (intact; written by
  a release that did not sign), damaged, unfinished (a crash interrupted the
  move; the records are still in the log).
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
    found = _entries(load_config(config_file, signs=False, dials=False))
    output.table(COLUMNS, [(_row(entry), _fields(entry)) for entry in found])
    if not found and not session.json:
        output.write("the quarantine is empty\n")
    output.flush()
    damaged = [entry for entry in found if entry.state == "damaged"]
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
The output formats are those of `replicad-cli list`.""",
        """\
Examples:
  # Show the records of an entry from `quarantine list`
  replicad-cli quarantine show 3-1207-1310-0

  # Print only their ids
  replicad-cli quarantine show 3-1207-1310-0 --output json | jq -r .id""",
    ),
)
@click.argument("entry")
@_config_option
@key_file_option(KEY_FILE_HELP)
@output_option
@click.pass_obj
def show(session: Session, *, entry: str, config_file: Path, key_file: Path | None) -> None:
    """Print the records of an entry, with their former offsets."""
    from replicad.cli.connect import find_encryption  # noqa: PLC0415 - imports gRPC

    output, encryption = Output(session), find_encryption(key_file)
    for records in _records(load_config(config_file, signs=False, dials=False), entry):
        output.records(map(encryption.open, records) if encryption else records)


@command.command(
    "export",
    epilog=epilog(
        """\
Each line of the file is an object as in `replicad-cli list --output json`.
  Encrypted payloads stay encrypted. Records that replicad itself wrote, at
  the start of an epoch, are omitted.
JSON fields: file, entry, records.""",
        """\
Examples:
  # Export the messages of an entry
  replicad-cli quarantine export 3-1207-1310-0 --out lost.jsonl

  # Print the payloads that the client "billing" posted
  jq -r 'select(.author == "billing") | .payload | @base64d' lost.jsonl""",
    ),
)
@click.argument("entry")
@click.option(
    "--out", type=FilePath(), required=True, metavar="FILE", help="New file; an existing one is never overwritten."
)
@_config_option
@output_option
@click.pass_obj
def export(session: Session, *, entry: str, out: Path, config_file: Path) -> None:
    """Write the messages of an entry to a file, as one JSON object per line."""
    from replicad.security.signing_key import write_new  # noqa: PLC0415

    messages, count = _messages(load_config(config_file, signs=False, dials=False), entry), 0

    def lines() -> Iterator[bytes]:  # one at a time, because an entry may not fit into memory
        nonlocal count
        for each in messages:
            count += 1
            yield f"{record_json(each)}\n".encode()

    try:
        write_new(out, lines())
    except OSError as exc:
        raise file_failure(exc, str(out)) from exc
    Output(session).show_completed(
        f"{out}: {count_text(count, 'message')}",
        {"file": str(out), "entry": entry, "records": count},
    )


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
@click.argument("entry")
@_config_option
@write_concern_option("majority", "How many nodes must store each message.")
@partial(common_options, address="REPLICAD_ADDRESS, else the config's nodes", ca="the config's CA")
@click.pass_obj
def resubmit(session: Session, *, entry: str, config_file: Path, write_concern: str) -> None:
    """Post the messages of an entry again.

    They keep their ids and headers, and get new offsets at the end of the log. Their author is now the principal of
    AUTH_TOKEN. The entry stays in quarantine.
    """
    from replicad.cli.resubmit import post_again  # noqa: PLC0415 - imports gRPC

    config = load_config(config_file, signs=False, dials=False)
    post_again(session, config, _messages(config, entry), write_concern=write_concern)


def _entries(config: Config) -> list[QuarantineEntry]:
    from replicad.security.keyring import keys_by_node  # noqa: PLC0415 - slow to import
    from replicad.storage.quarantine import entries  # noqa: PLC0415

    return entries(Path(config.data_dir), cluster=config.cluster, keys=keys_by_node(config))


def _records(config: Config, name: str) -> Iterator[list[Record]]:
    """Yield the records of an entry, one batch at a time. Raises Failure if it does not exist or is damaged."""
    from replicad.storage.quarantine import read_quarantine  # noqa: PLC0415
    from replicad.wire.frames import decode_batch  # noqa: PLC0415
    from replicad.wire.records import decode_list_response, encode_list_response  # noqa: PLC0415

    found = {entry.name: entry for entry in _entries(config)}
    if name not in found:
        names = ", ".join(found) or "none"
        raise Failure(
            f"no entry {name} in {config.data_dir}/quarantine",
            exit_code=ExitCode.NOT_FOUND,
            remedy=f"check the name; existing entries: {names}",
        )
    entry = found[name]
    if entry.manifest is None or entry.state == "damaged":
        raise Failure(
            f"{name}: {entry.fault}", exit_code=ExitCode.VERIFY_FAILED, remedy="see replicad-cli quarantine list"
        )
    for batch in read_quarantine(Path(config.data_dir), entry.manifest, decode=decode_batch):
        _, bodies = decode_list_response(encode_list_response(0, [batch.body]))
        yield from bodies


def _messages(config: Config, name: str) -> Iterator[Record]:
    """Yield the records of an entry that clients have posted."""
    return (record for records in _records(config, name) for record in records if not record.is_system)


def _row(entry: QuarantineEntry) -> tuple[str, ...]:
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
