"""``replicad-cli init``. :mod:`replicad.storage.bootstrap` does the work.

The *log id* is a random number for the new log. Nodes with different ones never follow each other.
"""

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
Exit code 3: the node does not have `role: master`, or it runs, or it already
  has a log.""",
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
    """Allow a node to begin the log of a new cluster.

    Run the command once for each cluster: on the node with "role: master", while it is stopped, as root or as the
    daemon's user. Then start all nodes. The log begins when all voters run.

    Do not use it to add a node or to replace a disk. A node with an empty data directory gets the log from the others.
    """
    from replicad.storage.bootstrap import mark_new_cluster  # noqa: PLC0415 - slow to import

    config = load_for_tool(config_file)
    if config.role != "master":
        raise Failure(
            f"Node {config.node} cannot begin a new cluster: it has `role: {config.role}`",
            exit_code=ExitCode.CONFIG,
            remedy="run `replicad-cli init` only on the node with `role: master`",
        )
    log_id, changed = mark_new_cluster(Path(config.data_dir), cluster=config.cluster, node=config.node)
    Output(session).show_completed(
        f"{config.data_dir}: node {config.node} begins the log of cluster {config.cluster} when all voters run",
        {
            "data_dir": str(config.data_dir),
            "cluster": config.cluster,
            "node": config.node,
            "log_id": f"{log_id:016x}",
            "changed": changed,
        },
    )
