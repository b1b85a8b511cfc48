"""The ``replicad-cli rebuild`` command, a front end to :mod:`replicad.server.node.rebuild`."""

from __future__ import annotations

import asyncio
from contextlib import closing
from pathlib import Path

import click

from replicad.cli.options import Session, config_option, epilog, output_option
from replicad.cli.output import Output
from replicad.config.file import load_config
from replicad.security.keyring import keyring_of
from replicad.server.node.missing_keys import require_keys
from replicad.text.human import count_text


@click.command(
    "rebuild",
    epilog=epilog(
        """\
JSON fields: data_dir, node, begin, size, own, fetched, root.
Exit code 11: too many records are corrupt, or no other node can currently
  provide them. The log is left unchanged.""",
        """\
Examples:
  # Rebuild the local node's log
  systemctl stop replicad
  replicad-cli rebuild
  systemctl start replicad""",
    ),
)
@config_option("Config of the node to rebuild.")
@click.option(
    "--drop-older",
    is_flag=True,
    help="If the other nodes have already deleted a record that is corrupt here, advance to their start offset.",
)
@output_option
@click.pass_obj
def command(session: Session, *, config_file: Path, drop_older: bool) -> None:
    """Rebuild a corrupt log using records from other nodes.

    A running node repairs individual corrupt records automatically. Use this command when structural corruption of the
    log file prevents the node from starting.

    Stop the node, leave the others running, and run this command on the node's host as root or as the daemon user. It
    keeps the intact records, fetches the rest and verifies them all. If any record that the node acknowledged cannot be
    recovered, nothing is changed. The old file is kept as log.db.damaged-TIME until you delete it.
    """
    from replicad.admin.peers import repair_client  # noqa: PLC0415
    from replicad.server.node.rebuild import rebuild  # noqa: PLC0415 - slow to import; --help does not need it

    output = Output(session)
    # A rebuild does not sign anything, so the node's signing key is not required.
    config = load_config(config_file, signs=False, unused=["PORT"])
    client = repair_client(config)
    require_keys(config, config_file)
    with closing(output.progress_line()) as progress:
        result = asyncio.run(
            rebuild(
                config,
                keyring=keyring_of(config),
                fetch=client.batches,
                base_of=client.base,
                peer_orders=asyncio.run(client.all_orders())[0],
                drop_older=drop_older,
                progress=progress.show,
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
