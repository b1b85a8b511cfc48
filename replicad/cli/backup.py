"""The ``replicad-cli backup`` command, a front end to :mod:`replicad.admin.backup`."""

from __future__ import annotations

import time
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import click

from replicad.auditor.proof_files import write_file
from replicad.cli.errors import Failure
from replicad.cli.options import OutputPath, Session, config_option, epilog, output_option
from replicad.cli.output import Output
from replicad.config.file import load_for_tool
from replicad.config.model import Config
from replicad.errors import ExitCode, Unavailable
from replicad.security.keyring import policy_of
from replicad.server.node.missing_keys import require_keys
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
  # Back up the local node to a directory
  replicad-cli backup --out /srv/backups

  # Also save the checkpoint, so that you can store it separately
  replicad-cli backup --out log.backup --checkpoint-out log.checkpoint

  # Verify the backup
  replicad-cli verify /srv/backups/prod-node-2-... --config /etc/replicad.yaml""",
    ),
)
@config_option("Config of the node to back up.")
@click.option(
    "--out",
    type=OutputPath(accepts_directory=True),
    required=True,
    metavar="PATH",
    help="File to create, or a directory in which to create CLUSTER-NODE-TIME.backup.",
)
@click.option(
    "--checkpoint-out",
    type=OutputPath(),
    metavar="FILE",
    help="Also write the backup's checkpoint to FILE, and fail if there is no checkpoint.",
)
@click.option("--allow-behind", is_flag=True, help="Succeed even if the node lacks records that the cluster has.")
@click.option("--temporary", is_flag=True, help="Do not count this copy as a backup in the node's metrics.")
@output_option
@click.pass_obj
def command(
    session: Session, *, config_file: Path, out: Path, checkpoint_out: Path | None, allow_behind: bool, temporary: bool
) -> None:
    """Back up a running node's log to a file.

    Run this command on the node's host, as root or as the daemon user. The backup contains the records covered by the
    cluster's latest checkpoint. That checkpoint is stored in the backup and also printed; keep a copy of it elsewhere.
    If no majority is available, the command backs up the local records without a checkpoint and prints a notice. If
    the node does not catch up with the checkpoint, the command writes the file but exits with code 7.

    All records are verified in the copy. The file is created with mode 0600 and appears only once it is
    complete. It does not include quarantined records, keys or the config. To restore it, use replicad-cli restore.

    If the command succeeds, the backup time is recorded in the data directory and exposed in the node's metrics.
    """
    from replicad.admin.backup import back_up_node  # noqa: PLC0415 - slow to import

    output = Output(session)
    # A backup never signs or authenticates as the node, so the node's private keys are not required.
    config = load_for_tool(config_file)
    require_keys(config, config_file)
    started = time.monotonic()
    started_unix_s = time.time()
    with closing(output.progress_line()) as progress:
        backup, why_no_checkpoint, is_behind = back_up_node(config, config_file, out, progress.show)
    if is_behind and not allow_behind:
        raise Failure(
            f"backup {backup.file} was written, but it lacks acknowledged records: {why_no_checkpoint}",
            exit_code=ExitCode.TRY_AGAIN,
            remedy="back up a node that `replicad-cli status` shows as in sync, or pass --allow-behind",
        )
    if backup.checkpoint is None:
        if checkpoint_out is not None:  # the file may still contain an earlier backup's checkpoint
            raise Unavailable(
                f"backup {backup.file} is complete, but {checkpoint_out} was not written because the backup has no "
                f"checkpoint: {why_no_checkpoint}"
            )
        output.note(f"the backup has no checkpoint, so `restore` will need --unproved: {why_no_checkpoint}")
    elif checkpoint_out is not None:
        write_file(checkpoint_out, backup.checkpoint.note.encode(), is_public=True)
    if not temporary:
        try:
            record_backup(Path(config.data_dir), started_unix_s)
        except OSError as exc:
            output.note(
                f"the backup is complete, but the node's metrics will not show it: cannot write to "
                f"{config.data_dir}: {exc.strerror}; check for free disk space and run the command as root or as the "
                "daemon user"
            )
    output.as_utf8()  # checkpoints contain non-ASCII characters and must be printed verbatim
    output.show_completed(_text(backup, time.monotonic() - started), _fields(backup, config))


def _text(backup: Backup, seconds: float) -> str:
    begin = f"start offset {backup.begin}, " if backup.begin else ""
    text = (
        f"{backup.file}: node {backup.node} of cluster {backup.cluster}: "
        f"{begin}size {backup.size}, commit size {backup.commit_size}, "
        f"epoch {backup.last_epoch}, root {backup.root.hex()}  ({backup.file_bytes} B, {seconds:.1f} s)"
    )
    if backup.checkpoint:
        text += f"\nstore this checkpoint separately from the backup:\n{backup.checkpoint.note.rstrip()}"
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
