"""``replicad-cli rebuild``. :mod:`replicad.node.rebuild` does the work."""

from __future__ import annotations

import asyncio
import time
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

import click

from replicad.cli.options import FilePath, Session, config_option, epilog, output_option
from replicad.cli.output import Output, count_text
from replicad.config.file import load_config
from replicad.config.model import Config
from replicad.node.missing_keys import require_keys
from replicad.process.logger import get_logger
from replicad.security.keyring import keyring_of

if TYPE_CHECKING:
    from replicad.node.repair import Fetch


@click.command(
    "rebuild",
    epilog=epilog(
        """\
JSON fields: data_dir, node, size, own, fetched, root. With --follow:
  data_dir, node, common, quarantined, entry.
Exit code 11: too many records are damaged, or no other node can provide them
  now. The log is then unchanged.""",
        """\
Examples:
  # Rebuild the log of this host's node
  systemctl stop replicad
  replicad-cli rebuild
  systemctl start replicad

  # After a fork, give up this node's history for that of node-2
  replicad-cli rebuild --follow node-2""",
    ),
)
@config_option("Config of the node to rebuild.")
@click.option("--follow", metavar="NODE", help="Give up this node's history for that of NODE, which must run.")
@click.option(
    "--key",
    "key_file",
    type=FilePath(),
    metavar="FILE",
    help="With --follow: this node's signing key, if the config does not name it.",
)
@output_option
@click.pass_obj
def command(session: Session, *, config_file: Path, follow: str | None, key_file: Path | None) -> None:
    """Rebuild a damaged log with records from other nodes.

    A running node repairs single damaged records itself. Use this command if the node does not start because the
    structure of its log file is damaged.

    Stop the node first; the other nodes must run. Run the command on the node's host, as root or as the daemon's user.
    It keeps the intact records, fetches the others and verifies all of them. If a record that the node has acknowledged
    cannot be recovered, nothing is changed. The old file is kept as log.db.damaged-TIME. Delete it when you no longer
    need it.

    Use --follow after a fork, for a node with another log id, or for one that stopped as a second instance. Stop all
    nodes of the history that you give up first. The records that NODE has not committed go to quarantine, and the old
    file is kept as log.db.replaced-TIME. The node then starts empty, gets the log from the master, and has no vote
    until it is in sync.
    """
    from replicad.config.live import LiveConfig  # noqa: PLC0415 - slow to import; --help does not need them
    from replicad.node.rebuild import rebuild  # noqa: PLC0415
    from replicad.transport import tls  # noqa: PLC0415
    from replicad.transport.supplying import RepairClient  # noqa: PLC0415

    output = Output(session)
    config = load_config(config_file, signs=follow is not None and key_file is None)
    identity = tls.load(config, now_s=time.time())
    log = get_logger("replicad")
    repair_client = RepairClient(config, tls=tls.NodeTls(LiveConfig(config), identity, log=log) if identity else None)
    if follow is not None:
        _follow(output, config, follow, fetch=repair_client.batches, key_file=key_file or Path(config.key_file))
        return
    require_keys(config, config_file)
    with output.busy(f"rebuilding {config.data_dir} ..."):
        made = asyncio.run(
            rebuild(config, keyring=keyring_of(config), fetch=repair_client.batches, end=repair_client.end)
        )
    output.show_completed(
        f"{config.data_dir}: node {made.node} has {count_text(made.size, 'record')}: {made.own} kept, "
        f"{made.fetched} fetched from other nodes; root {made.root.hex()}",
        {
            "data_dir": str(config.data_dir),
            "node": made.node,
            "size": made.size,
            "own": made.own,
            "fetched": made.fetched,
            "root": made.root.hex(),
        },
    )


def _follow(output: Output, config: Config, name: str, *, fetch: Fetch, key_file: Path) -> None:
    from replicad.node.follow import follow  # noqa: PLC0415 - slow to import
    from replicad.security import signing_key  # noqa: PLC0415

    others = [node.name for node in config.nodes if node.name != config.node]
    if name not in others:
        raise click.UsageError(f"--follow must name another node of the config: {', '.join(others) or 'it has none'}")
    signer = signing_key.load_signer(key_file, config.node)
    signing_key.check_matches(signer, config.this_node.signing_keys)
    with output.busy(f"comparing the log with that of {name} ..."):
        made = asyncio.run(follow(config, name, fetch=fetch, signer=signer))
    resubmit = f", then post them again: replicad-cli quarantine resubmit {made.entry}" if made.entry else ""
    output.show_completed(
        f"{config.data_dir}: {count_text(made.quarantined, 'record')} moved to quarantine; "
        f"start node {config.node}{resubmit}",
        {"data_dir": str(config.data_dir), "node": config.node, **asdict(made)},
    )
