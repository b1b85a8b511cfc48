"""``replicad-cli reset``. :mod:`replicad.admin.reset` does the work.

After a *fork*, two nodes have different committed records: two *histories*. The *quarantine* is a signed copy of the
records that this node gives up.
"""

from __future__ import annotations

import asyncio
from dataclasses import asdict
from pathlib import Path

import click

from replicad.admin.text import count_text
from replicad.cli.options import FilePath, Session, config_option, epilog, output_option
from replicad.cli.output import Output
from replicad.config.file import load_config
from replicad.security import signing_key


@click.command(
    "reset",
    epilog=epilog(
        "JSON fields: data_dir, node, common, quarantined, entry.",
        """\
Examples:
  # After a fork, give up this node's history for that of node-2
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
    "--key", "key_file", type=FilePath(), metavar="FILE", help="This node's signing key, if the config has none."
)
@output_option
@click.pass_obj
def command(session: Session, *, config_file: Path, name: str, key_file: Path | None) -> None:
    """Give up this node's history for that of another node.

    Use it after a fork, for a node with another log id, or for one that stopped as a second instance. First stop all
    nodes of the history that you give up. Run the command on the node's host, as root or as the daemon's user.

    The records that NODE has not committed go to quarantine, and the old file is kept as log.db.replaced-TIME. The node
    then starts empty, gets the log from the master, and has no vote until it is in sync.
    """
    from replicad.admin.peers import repair_client  # noqa: PLC0415
    from replicad.admin.reset import follow  # noqa: PLC0415 - slow to import

    output = Output(session)
    # The config must name the signing key only if --key does not.
    config = load_config(config_file, signs=key_file is None, unused=["PORT"])
    others = [node.name for node in config.nodes if node.name != config.node]
    if name not in others:
        raise click.UsageError(f"--follow must name another node of the config: {', '.join(others) or 'it has none'}")
    # The node's key signs the new quarantine entry.
    signer = signing_key.load_signer(key_file or config.key_file, config.node)
    signing_key.check_matches(signer, config.this_node.signing_keys)
    with output.busy(f"comparing the log with that of {name} ..."):
        result = asyncio.run(follow(config, name, fetch=repair_client(config).batches, signer=signer))
    if not result.entry:
        advice = ""
    elif result.are_dropped:
        advice = (
            f"; {name} has dropped these offsets, so do not post them again; keep or delete the entry {result.entry}"
        )
    else:
        advice = f", then post them again: replicad-cli quarantine resubmit {result.entry}"
    output.show_completed(
        f"{config.data_dir}: {count_text(result.quarantined, 'record')} moved to quarantine; "
        f"start node {config.node}{advice}",
        {"data_dir": str(config.data_dir), "node": config.node, **asdict(result)},
    )
