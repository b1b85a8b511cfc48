"""``replicad-cli rebuild``. :mod:`replicad.node.rebuild` does the work.

The *begin* is the oldest offset that a log still keeps. Its *base* is what it keeps in place of the older records.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import click

from replicad.admin.text import count_text
from replicad.cli.options import Session, config_option, epilog, output_option
from replicad.cli.output import Output
from replicad.config.file import load_config
from replicad.node.missing_keys import require_keys
from replicad.security.keyring import keyring_of


@click.command(
    "rebuild",
    epilog=epilog(
        """\
JSON fields: data_dir, node, begin, size, own, fetched, root.
Exit code 11: too many records are damaged, or no other node can provide them
  now. The log is then unchanged.""",
        """\
Examples:
  # Rebuild the log of this host's node
  systemctl stop replicad
  replicad-cli rebuild
  systemctl start replicad""",
    ),
)
@config_option("Config of the node to rebuild.")
@click.option(
    "--drop-older",
    is_flag=True,
    help="If the other nodes have dropped a record that is damaged here, begin the log where theirs begins.",
)
@output_option
@click.pass_obj
def command(session: Session, *, config_file: Path, drop_older: bool) -> None:
    """Rebuild a damaged log with records from other nodes.

    A running node repairs single damaged records itself. Use this command if the node does not start because the
    structure of its log file is damaged.

    Stop the node first; the other nodes must run. Run the command on the node's host, as root or as the daemon's user.
    It keeps the intact records, fetches the others and verifies all of them. If a record that the node has acknowledged
    cannot be recovered, nothing is changed. The old file is kept as log.db.damaged-TIME. Delete it when you no longer
    need it.
    """
    from replicad.admin.peers import repair_client  # noqa: PLC0415
    from replicad.node.rebuild import rebuild  # noqa: PLC0415 - slow to import; --help does not need it

    output = Output(session)
    # Nothing is signed here, so the config may lack the node's signing key.
    config = load_config(config_file, signs=False, unused=["PORT"])
    client = repair_client(config)
    require_keys(config, config_file)
    with output.busy(f"rebuilding {config.data_dir} ..."):
        result = asyncio.run(
            rebuild(
                config,
                keyring=keyring_of(config),
                fetch=client.batches,
                base_of=client.base,
                drop_older=drop_older,
            )
        )
    records = count_text(result.size - result.begin, "record")
    if result.begin:
        records += f" from offset {result.begin}"
    output.show_completed(
        f"{config.data_dir}: node {result.node} has {records}: {result.kept} kept, "
        f"{result.fetched} fetched from other nodes; root {result.root.hex()}",
        {
            "data_dir": str(config.data_dir),
            "node": result.node,
            "begin": result.begin,
            "size": result.size,
            "own": result.kept,
            "fetched": result.fetched,
            "root": result.root.hex(),
        },
    )
