"""``replicad-cli backup``. :mod:`replicad.storage.backup` does the work."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from pathlib import Path

import click

from replicad.cli.options import FilePath, Session, config_option, epilog, output_option
from replicad.cli.output import Output
from replicad.config.file import load_config
from replicad.node.missing_keys import require_keys
from replicad.security.keyring import keyring_of
from replicad.storage.last_backup import record_backup


@click.command(
    "backup",
    epilog=epilog(
        """\
JSON fields: file, bytes, cluster, node, size, commit_size, last_epoch, root.""",
        """\
Examples:
  # Back up this host's node into a directory
  replicad-cli backup --out /srv/backups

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
@output_option
@click.pass_obj
def command(session: Session, *, config_file: Path, out: Path) -> None:
    """Back up a node's log to a file while the node runs.

    Run the command on the node's host, as root or as the daemon's user. Choose the node with the smallest lag: the
    backup has only the records of this node. All records are verified. The file appears when it is complete, with mode
    0600. It does not contain the quarantine, the keys and the config. To use it, see replicad-cli restore.

    The time of the backup is recorded in the data directory, and the node reports it in its metrics.
    """
    from replicad.storage.backup import back_up  # noqa: PLC0415 - slow to import

    output = Output(session)
    config = load_config(config_file, signs=False, dials=False)
    require_keys(config, config_file)
    if out.is_dir():
        out /= f"{config.cluster}-{config.node}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.backup"
    began, began_s = time.monotonic(), time.time()
    with output.busy(f"backing up {config.data_dir} ..."):
        made = back_up(
            Path(config.data_dir),
            out,
            cluster=config.cluster,
            keyring=keyring_of(config),
        )
    try:
        record_backup(Path(config.data_dir), began_s)
    except OSError as exc:
        output.note(
            f"the backup is complete, but the node's metrics do not show it: cannot write to {config.data_dir}: "
            f"{exc.strerror}; check the free space, and run the command as root or as the daemon's user"
        )
    output.show_completed(
        f"{made.file}: node {made.node} of cluster {made.cluster}: size {made.size}, commit size {made.commit_size}, "
        f"epoch {made.last_epoch}, root {made.root.hex()}  ({made.file_bytes} B, {time.monotonic() - began:.1f} s)",
        {
            "file": str(made.file),
            "bytes": made.file_bytes,
            "cluster": made.cluster,
            "node": made.node,
            "size": made.size,
            "commit_size": made.commit_size,
            "last_epoch": made.last_epoch,
            "root": made.root.hex(),
        },
    )
