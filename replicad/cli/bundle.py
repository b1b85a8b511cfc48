"""``replicad-cli bundle``. :mod:`replicad.admin.bundle` does the work.

The *id key* is a secret that all gateways share. They hash each event with it to make the event's id, so a retry gets
the same id, but an outsider cannot use that id to test guesses of the content.
"""

from __future__ import annotations

import shlex
from pathlib import Path

import click

from replicad.admin import bundle
from replicad.cli.options import CommandGroup, FilePath, Session, epilog, output_option
from replicad.cli.output import Output
from replicad.config.model import MAX_NODES
from replicad.config.values import is_name
from replicad.errors import OperatorError

_STDIN_DESCRIPTOR = 0


@click.group("bundle", cls=CommandGroup, no_args_is_help=False)
@output_option
def command() -> None:
    """Set up the hosts of a new cluster.

    A bundle has the config, the private keys and the certificates of one host. Create the bundles on a machine that is
    not a node, install each on its host, and delete them.
    """


@command.command(
    "create",
    epilog=epilog(
        """\
Files in DIR:
  NODE.bundle  for one host; it has private keys: delete it after use
  pki/         the CA; its key is in no bundle: keep it, and keep it secret
  id.key       the id key of all gateways: keep it, and keep it secret
  tokens.yaml  the tokens file, as the nodes get it
  env          the client's environment, with the token of `operator`
JSON fields, one object per bundle: node, host, file.""",
        """\
Examples:
  # Three hosts, each with a node and an HTTP gateway
  replicad-cli bundle create --cluster audit --gateway node-{1,2,3}.example.org

  # Hosts that clients also reach by their IP addresses
  replicad-cli bundle create --cluster lab a.lab,192.0.2.1 b.lab,192.0.2.2""",
    ),
)
@click.argument("hosts", nargs=-1, required=True, metavar="HOST...")
@click.option("--cluster", required=True, metavar="NAME", help="Name of the cluster; it cannot change later.")
@click.option("--gateway", is_flag=True, help="Also set up the HTTP gateway with its status page on each host.")
@click.option(
    "--dir", "directory", type=FilePath(directory=True), metavar="DIR", help="New directory.  [default: NAME]"
)
@output_option
@click.pass_obj
def create(session: Session, *, hosts: tuple[str, ...], cluster: str, gateway: bool, directory: Path | None) -> None:
    """Write a bundle for each host, and the client's environment.

    HOST is the name or IP address at which clients and the other nodes reach a host. More names for its certificate
    can follow after commas. The nodes are called node-1, node-2, ... in the order of the hosts.
    """
    if not is_name(cluster):
        raise click.UsageError(f"{cluster!r} is not a valid name: use 1 to 64 of a-z 0-9 . _ -, a letter first.")
    if len(hosts) > MAX_NODES:
        raise click.UsageError(f"A cluster has at most {MAX_NODES} nodes.")
    directory = directory or Path(cluster)
    output = Output(session)
    bundles = bundle.create(directory, cluster=cluster, hosts=[host.split(",") for host in hosts], gateway=gateway)
    rows = []
    for path, host_bundle in bundles.items():
        fields = {"node": host_bundle.config.node, "host": host_bundle.host, "file": str(path)}
        rows.append((list(fields.values()), fields))
    output.table(("NODE", "HOST", "FILE"), rows)
    if len(bundles) < 3:
        output.hint(
            "with fewer than three nodes, posts stop when a node fails; to give more hosts, separate them by spaces"
        )
    output.hint("install each bundle on its host, as root: replicad-cli bundle install FILE")
    output.hint("the bundles hold private keys: copy them only over a secure channel, and delete them after use")
    output.hint(f"keep {directory}/pki and keep it secret: the CA's key is in no bundle, and renewals need it")
    output.hint(f"keep {directory}/id.key and keep it secret: every gateway needs it, also after a restore")
    output.hint(f"to use the cluster: . {shlex.quote(str(directory / 'env'))}")


@command.command(
    "install",
    epilog=epilog(
        """\
JSON fields: cluster, node, services.
Exit code 3: the bundle is damaged or for another host, or this host has a
  key, data or an edited config.""",
        """\
Examples:
  # On the host of node-1, as root
  replicad-cli bundle install node-1.bundle

  # From the administration machine, without a copy on the host
  ssh root@node-1.example.org replicad-cli bundle install - <node-1.bundle""",
    ),
)
@click.argument("file", type=FilePath())
@click.option("--no-host-check", is_flag=True, help="Install although the node's address is not one of this host.")
@click.option("--root", type=FilePath(), default="/", metavar="DIR", help="Write to DIR/etc and DIR/var.")
@output_option
@click.pass_obj
def install(session: Session, *, file: Path, no_host_check: bool, root: Path) -> None:
    """Install a bundle on its host.

    Run it as root, after you have installed the packages. With - as FILE, it reads standard input. It refuses a host
    that has a key, data or an edited config. If it was interrupted, run it again.

    The cluster needs no "replicad-cli init". It accepts posts when all nodes run.
    """
    is_piped = str(file) == "-"
    with open(_STDIN_DESCRIPTOR if is_piped else file, "rb", closefd=not is_piped) as stream:
        # One byte more than the limit lets the parser see that the file is too large.
        host_bundle = bundle.parse_bundle(stream.read(bundle.BUNDLE_BYTES + 1))
    config = host_bundle.config
    output = Output(session)
    if not no_host_check and not bundle.is_this_host(host_bundle.host):
        raise OperatorError(
            f"the bundle of {config.node} is for the host {host_bundle.host}, which does not resolve to an address"
            " of this host; use this host's bundle, or pass --no-host-check if it is behind NAT or not in DNS yet"
        )
    bundle.install(host_bundle, root)
    output.show_completed(
        f"installed {config.node} of cluster {config.cluster}",
        {"cluster": config.cluster, "node": config.node, "services": host_bundle.services},
    )
    copies = "it" if is_piped else f"{file} and all its copies"
    output.hint(f"the bundle holds private keys: delete {copies}")
    output.hint(f"to start the node: systemctl enable --now {' '.join(host_bundle.services)}")
