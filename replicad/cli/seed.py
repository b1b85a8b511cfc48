"""The ``replicad-cli seed`` command, a front end to :mod:`replicad.admin.seed`."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import click

from replicad.admin.seed import receive_seed, send_seed
from replicad.cli.options import (
    FilePath,
    Session,
    all_signatures_option,
    config_option,
    epilog,
    output_option,
    timeout_option,
)
from replicad.cli.output import Output
from replicad.cli.verification import records_text
from replicad.text.human import count_text


@click.command(
    "seed",
    epilog=epilog(
        """\
JSON fields: splits; with --from, also begin, size and root.
Exit code 7: the transfer failed; 10: the log failed verification; 3: the
  data directory is in use, or has data that must not be replaced; 11: disk
  error or full disk.""",
        """\
Examples:
  # On the new node, node-4, while it is stopped
  replicad-cli seed --from node-2

  # On node-2, at the same time
  replicad-cli seed --to node-4""",
    ),
)
@click.option("--from", "source", metavar="NODE", help="Receive from this running node.")
@click.option("--to", "target", metavar="NODE", help="Send to this stopped node.")
@config_option("Config of the local node.")
@click.option(
    "--no-index",
    is_flag=True,
    help="With --from, do not copy the search index, which cannot be checked for forgery. The node rebuilds it.",
)
@all_signatures_option
@click.option(
    "--temp-dir",
    type=FilePath(),
    default="/var/tmp",  # noqa: S108 - the copy is in a private directory with a random name
    show_default=True,
    metavar="DIR",
    help="With --to, a directory that has room for a temporary copy of the log.",
)
@timeout_option("10m", "How long to wait for the command on the other node.")
@output_option
@click.pass_obj
def command(
    session: Session,
    *,
    source: str | None,
    target: str | None,
    config_file: Path,
    no_index: bool,
    all_signatures: bool,
    temp_dir: Path,
    timeout_s: float,
) -> None:
    """Copy a running node's log and search index to a new or wiped node.

    On a large log, this is much faster than letting an empty node catch up. Run the command on both hosts, as root or
    as the daemon user. The data goes directly to the new node's mutual TLS port.

    The new node verifies every record against a checkpoint from the cluster. Once started, it fetches the newer
    records, and does not vote until it has them. A node that has begun to catch up can be seeded too, once stopped.
    """
    output = Output(session)
    with closing(output.progress_line()) as progress:
        if source and not target:
            report, splits = receive_seed(
                config_file,
                source,
                with_index=not no_index,
                all_signatures=all_signatures,
                timeout_s=timeout_s,
                progress=progress.show,
                warn=output.warn,
            )
            text = f"received {records_text(report)} and {count_text(splits, 'split')} from {source}; start the node"
            fields = {"splits": splits, "begin": report.begin, "size": report.records, "root": report.root.hex()}
        elif target and not source:
            if no_index or all_signatures:
                raise click.UsageError("pass --no-index and --all-signatures on the node that receives the data")
            splits = send_seed(config_file, target, temp_dir=temp_dir, timeout_s=timeout_s, progress=progress.show)
            text = f"sent the log and {count_text(splits, 'split')} to {target}, which is now verifying the log"
            fields = {"splits": splits}
        else:
            raise click.UsageError("pass either --from NODE on the new node, or --to NODE on the running one")
    output.show_completed(text, fields)
