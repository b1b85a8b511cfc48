"""``replicad-cli backup``. :mod:`replicad.admin.backup` does the work.

A *checkpoint* is the log's name (its *origin*), size and Merkle root, signed by the master and *cosigned* by the nodes.
Its *note* is that signed text. A *policy* lists the public keys that a verifier trusts, and how many cosignatures it
requires. The *begin* is the oldest offset that a log still keeps.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from replicad.admin.proof_files import write_file
from replicad.cli.options import FilePath, Session, config_option, epilog, output_option
from replicad.cli.output import Output
from replicad.config.file import load_for_tool
from replicad.config.model import Config
from replicad.errors import Unavailable
from replicad.node.missing_keys import require_keys
from replicad.security.keyring import policy_of
from replicad.storage.last_backup import record_backup

if TYPE_CHECKING:
    from replicad.storage.backup import Backup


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
    from replicad.admin.backup import back_up_node  # noqa: PLC0415 - slow to import

    output = Output(session)
    # Copying neither signs nor connects (dials) as the node, so the config may lack its private keys.
    config = load_for_tool(config_file)
    require_keys(config, config_file)
    began = time.monotonic()
    began_unix_s = time.time()
    with output.busy(f"backing up {config.data_dir} ..."):
        backup, why_no_checkpoint = back_up_node(config, config_file, out)
    try:
        record_backup(Path(config.data_dir), began_unix_s)
    except OSError as exc:
        output.note(
            f"the backup is complete, but the node's metrics do not show it: cannot write to {config.data_dir}: "
            f"{exc.strerror}; check the free space, and run the command as root or as the daemon's user"
        )
    if backup.checkpoint is None:
        if checkpoint_out is not None:  # the file may still have the checkpoint of an earlier backup
            raise Unavailable(
                f"{backup.file} is complete, but has no checkpoint for {checkpoint_out}: {why_no_checkpoint}"
            )
        output.note(f"the backup has no checkpoint, so `restore` will need --unproved: {why_no_checkpoint}")
    elif checkpoint_out is not None:
        write_file(checkpoint_out, backup.checkpoint.note.encode())
    output.as_utf8()  # a checkpoint is not ASCII, and must be printed unchanged
    output.show_completed(_text(backup, time.monotonic() - began), _fields(backup, config))


def _text(backup: Backup, seconds: float) -> str:
    begin = f"begin {backup.begin}, " if backup.begin else ""
    text = (
        f"{backup.file}: node {backup.node} of cluster {backup.cluster}: "
        f"{begin}size {backup.size}, commit size {backup.commit_size}, "
        f"epoch {backup.last_epoch}, root {backup.root.hex()}  ({backup.file_bytes} B, {seconds:.1f} s)"
    )
    if backup.checkpoint:
        text += f"\nkeep this checkpoint in another place:\n{backup.checkpoint.note.rstrip()}"
    return text


def _fields(backup: Backup, config: Config) -> dict[str, object]:
    checkpoint = backup.checkpoint
    return {
        "file": str(backup.file),
        "bytes": backup.file_bytes,
        "cluster": backup.cluster,
        "node": backup.node,
        "begin": backup.begin,
        "size": backup.size,
        "commit_size": backup.commit_size,
        "last_epoch": backup.last_epoch,
        "root": backup.root.hex(),
        "checkpoint": checkpoint.note if checkpoint else None,
        "policy": policy_of(config, checkpoint.origin) if checkpoint else None,
    }
