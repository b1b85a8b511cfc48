"""The ``replicad-cli init`` command, a front end to :mod:`replicad.storage.bootstrap`."""

from __future__ import annotations

from pathlib import Path

import click

from replicad.cli.errors import Failure
from replicad.cli.options import Session, config_option, epilog, output_option
from replicad.cli.output import Output
from replicad.config.file import load_for_tool
from replicad.errors import ExitCode


@click.command(
    "init",
    epilog=epilog(
        """\
JSON fields: data_dir, cluster, node, log_id, changed.
Exit code 3: the node is not configured with `role: master`, is running, or
  already has a log.""",
        """\
Examples:
  # On the node with `role: master`, before its first start
  replicad-cli init
  systemctl start replicad""",
    ),
)
@config_option("Config of the node with `role: master`.")
@output_option
@click.pass_obj
def command(session: Session, *, config_file: Path) -> None:
    """Initialize a new cluster on its first master.

    Run this command once per cluster, as root or as the daemon user, on the node configured with "role: master". The
    node must be stopped. Then start all nodes; the log is created once all voters are running.

    Do not use this command to add a node or replace a disk. A node with an empty data directory replicates the log from
    its peers.
    """
    from replicad.storage.bootstrap import mark_new_cluster  # noqa: PLC0415 - slow to import

    config = load_for_tool(config_file)
    if config.role != "master":
        raise Failure(
            f"node {config.node} cannot initialize a new cluster: it is configured with `role: {config.role}`",
            exit_code=ExitCode.CONFIG,
            remedy="run `replicad-cli init` only on the node with `role: master`",
        )
    log_id, changed = mark_new_cluster(Path(config.data_dir), cluster=config.cluster, node=config.node)
    Output(session).show_completed(
        f"{config.data_dir}: node {config.node} will initialize cluster {config.cluster} once all voters are running",
        {
            "data_dir": str(config.data_dir),
            "cluster": config.cluster,
            "node": config.node,
            "log_id": f"{log_id:016x}",
            "changed": changed,
        },
    )
