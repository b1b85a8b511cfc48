"""``replicad-cli backup``. :mod:`replicad.storage.backup` does the work."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import click

from replicad.admin.evidence import config_policy
from replicad.admin.proof_files import write_file
from replicad.cli.options import FilePath, Session, config_option, epilog, output_option
from replicad.cli.output import Output
from replicad.cli.rebuild import repair_client
from replicad.config.file import load_config
from replicad.errors import OffsetExpired, ReplicadError, Unavailable
from replicad.files import is_dir
from replicad.log.checkpoint import Checkpoint
from replicad.node.missing_keys import require_keys
from replicad.security.keyring import keyring_of, policy_of
from replicad.storage.last_backup import record_backup


@click.command(
    "backup",
    epilog=epilog(
        """\
JSON fields: file, bytes, cluster, node, size, commit_size, last_epoch, root,
  checkpoint, policy (both null if the backup has no checkpoint).""",
        """\
Examples:
  # Back up this host's node into a directory
  replicad-cli backup --out /srv/backups

  # Save its checkpoint, to keep it in another place
  replicad-cli backup --out log.backup --checkpoint-out log.checkpoint

  # Verify the backup
  replicad-cli verify /srv/backups/prod-node-2-... --config /etc/replicad.yaml""",
    ),
)
@config_option("Config of the node to back up.")
@click.option(
    "--out",
    type=FilePath(),
    required=True,
    metavar="PATH",
    help="New file, or a directory in which the file is named CLUSTER-NODE-TIME.backup.",
)
@click.option(
    "--checkpoint-out",
    type=FilePath(),
    metavar="FILE",
    help="Also write the backup's checkpoint to this file; fail if it has none.",
)
@output_option
@click.pass_obj
def command(session: Session, *, config_file: Path, out: Path, checkpoint_out: Path | None) -> None:
    """Back up a node's log to a file while the node runs.

    Run the command on the node's host, as root or as the daemon's user. The backup has the records of the
    cluster's newest checkpoint, which it stores and prints. Keep a copy of that in another place. Without a majority,
    it has the records of this node and no checkpoint, and a note says so.

    All records are verified. The file appears when it is complete, with mode 0600.
    It does not contain the quarantine, the keys and the config. To use it, see replicad-cli restore.

    The time of the backup is recorded in the data directory, and the node reports it in its metrics.
    """
    from replicad.storage.backup import back_up  # noqa: PLC0415 - slow to import

    output = Output(session)
    config = load_config(config_file, signs=False, dials=False)
    require_keys(config, config_file)
    if is_dir(out):
        out /= f"{config.cluster}-{config.node}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.backup"
    began, began_s, attempts = time.monotonic(), time.time(), 2
    with output.busy(f"backing up {config.data_dir} ..."):
        copy = partial(back_up, Path(config.data_dir), out, cluster=config.cluster, keyring=keyring_of(config))
        while True:
            checkpoint, why_none = _checkpoint(config_file)
            with suppress(*([OffsetExpired] if attempts else [])):  # retention has overtaken the copy
                attempts -= 1
                made = copy(checkpoint=checkpoint)
                break
    try:
        record_backup(Path(config.data_dir), began_s)
    except OSError as exc:
        output.note(
            f"the backup is complete, but the node's metrics do not show it: cannot write to {config.data_dir}: "
            f"{exc.strerror}; check the free space, and run the command as root or as the daemon's user"
        )
    note = made.checkpoint.note if made.checkpoint else ""
    if not note:
        why = why_none or "this node lacks records of the cluster's checkpoint"
        if checkpoint_out is not None:  # the file may have the checkpoint of an earlier backup
            raise Unavailable(f"{made.file} is complete, but has no checkpoint for {checkpoint_out}: {why}")
        output.note(f"the backup has no checkpoint, so `restore` will need --unproved: {why}")
    elif checkpoint_out is not None:
        write_file(checkpoint_out, note.encode())
    output.as_utf8()
    output.show_completed(
        f"{made.file}: node {made.node} of cluster {made.cluster}: {f'begin {made.begin}, ' * bool(made.begin)}"
        f"size {made.size}, commit size {made.commit_size}, "
        f"epoch {made.last_epoch}, root {made.root.hex()}  ({made.file_bytes} B, {time.monotonic() - began:.1f} s)"
        + (note and f"\nkeep this checkpoint in another place:\n{note.rstrip()}"),
        {
            "file": str(made.file),
            "bytes": made.file_bytes,
            "cluster": made.cluster,
            "node": made.node,
            "begin": made.begin,
            "size": made.size,
            "commit_size": made.commit_size,
            "last_epoch": made.last_epoch,
            "root": made.root.hex(),
            "checkpoint": note or None,
            "policy": policy_of(config, made.checkpoint.origin) if made.checkpoint else None,
        },
    )


def _checkpoint(config_file: Path) -> tuple[Checkpoint | None, str]:
    """Return the cluster's checkpoint, verified with the keys of the config; or why there is none."""
    try:
        config = load_config(config_file, signs=False)
        checkpoint = asyncio.run(repair_client(config).checkpoint())
        config_policy(config, checkpoint).verify(checkpoint)
    except ReplicadError as error:
        return None, str(error)
    return checkpoint, ""
