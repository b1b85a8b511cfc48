"""The ``replicad-cli reset`` command, a front end to :mod:`replicad.admin.reset`."""

from __future__ import annotations

import asyncio
from dataclasses import asdict
from pathlib import Path

import click

from replicad.cli.options import FilePath, Session, config_option, epilog, output_option
from replicad.cli.output import Output
from replicad.config.file import load_config
from replicad.security import signing_key
from replicad.text.human import count_text


@click.command(
    "reset",
    epilog=epilog(
        "JSON fields: data_dir, node, common, quarantined, entry.",
        """\
Examples:
  # After a fork, abandon this node's history and adopt node-2's
  systemctl stop replicad
  replicad-cli reset --follow node-2
  systemctl start replicad

  # Print the name of the new quarantine entry
  replicad-cli reset --follow node-2 --output json | jq -r .entry""",
    ),
)
@click.option("--follow", "name", required=True, metavar="NODE", help="A running node with the history to keep.")
@config_option("Config of the node to reset.")
@click.option(
    "--key", "key_file", type=FilePath(), metavar="FILE", help="This node's signing key, if not set in the config."
)
@output_option
@click.pass_obj
def command(session: Session, *, config_file: Path, name: str, key_file: Path | None) -> None:
    """Abandon this node's history and adopt another node's.

    Use this command if the log has forked, if this node's log ID differs from the cluster's, or if this node shut down
    because it detected another instance of itself. First stop all nodes that share the history you are abandoning. Then
    run the command on this node's host, as root or as the daemon user.

    Local records that NODE has not committed are quarantined, and the old log file is kept as log.db.replaced-TIME.
    When you restart this node, it starts with an empty log and replicates from the master. It cannot vote until it is
    in sync.
    """
    from replicad.admin.peers import repair_client  # noqa: PLC0415
    from replicad.admin.reset import follow  # noqa: PLC0415 - slow to import

    output = Output(session)
    # The signing key is required in the config only if --key is not specified.
    config = load_config(config_file, signs=key_file is None, unused=["PORT"])
    others = [node.name for node in config.nodes if node.name != config.node]
    if name not in others:
        raise click.UsageError(
            f"--follow must name another node in the config: {', '.join(others) or 'there are none'}"
        )
    # The node's key signs the new quarantine entry.
    signer = signing_key.load_signer(key_file or config.key_file, config.node)
    signing_key.check_matches(signer, config.this_node.signing_keys)
    with output.busy(f"comparing logs with {name}"):
        result = asyncio.run(follow(config, name, fetch=repair_client(config).batches, signer=signer))
    if not result.entry:
        advice = ""
    elif result.are_dropped:
        advice = f"; {name} has deleted these offsets, so do not resubmit them; keep or delete entry {result.entry}"
    else:
        advice = f", then resubmit the records: replicad-cli quarantine resubmit {result.entry}"
    output.show_completed(
        f"{config.data_dir}: {count_text(result.quarantined, 'record')} moved to quarantine; "
        f"start node {config.node}{advice}",
        {"data_dir": str(config.data_dir), "node": config.node, **asdict(result)},
    )
