"""The ``replicad-cli bundle`` commands, a front end to :mod:`replicad.admin.bundle`."""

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

    A bundle contains the config, private keys and certificates for one host. Create the bundles on a machine outside
    the cluster, install each one on its host, and then delete them.
    """


@command.command(
    "create",
    epilog=epilog(
        """\
Files in DIR:
  NODE.bundle  one per host; contains private keys, so delete it after use
  pki/         the CA, whose key is not in any bundle; store it securely
  id.key       the ID key shared by all gateways; store it securely
  erasure.key  with --erasure: signs erasure orders; keep it off the nodes
  tokens.yaml  a copy of the tokens file installed on the nodes
  env          client environment, including the `operator` token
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
@click.option("--cluster", required=True, metavar="NAME", help="Cluster name. Cannot be changed later.")
@click.option("--gateway", is_flag=True, help="Also set up the HTTP gateway and web UI on each host.")
@click.option("--erasure", is_flag=True, help="Generate a key that can erase records, and make the nodes trust it.")
@click.option(
    "--dir", "directory", type=FilePath(directory=True), metavar="DIR", help="Directory to create.  [default: NAME]"
)
@output_option
@click.pass_obj
def create(
    session: Session, *, hosts: tuple[str, ...], cluster: str, gateway: bool, erasure: bool, directory: Path | None
) -> None:
    """Create a bundle for each host and an environment file for clients.

    HOST is the hostname or IP address that clients and other nodes connect to. To add more names to a host's
    certificate, append them, separated by commas. The nodes are named node-1, node-2, ... in the order given.
    """
    if not is_name(cluster):
        raise click.UsageError(
            f"{cluster!r} is not a valid name: use 1 to 64 characters from a-z 0-9 . _ -, starting with a letter "
            "or digit"
        )
    if len(hosts) > MAX_NODES:
        raise click.UsageError(f"a cluster can have at most {MAX_NODES} nodes")
    directory = directory or Path(cluster)
    output = Output(session)
    names = [host.split(",") for host in hosts]
    bundles = bundle.create(directory, cluster=cluster, hosts=names, gateway=gateway, erasure=erasure)
    rows = []
    for path, host_bundle in bundles.items():
        fields = {"node": host_bundle.config.node, "host": host_bundle.host, "file": str(path)}
        rows.append((list(fields.values()), fields))
    output.table(("NODE", "HOST", "FILE"), rows)
    if len(bundles) < 3:
        output.hint("with fewer than three nodes, a single failure blocks posts; separate multiple hosts with spaces")
    output.hint("install each bundle on its host, as root: replicad-cli bundle install FILE")
    output.hint("the bundles contain private keys: copy them only over a secure channel and delete them after use")
    output.hint(f"store {directory}/pki securely: renewals require the CA key, which is not in any bundle")
    output.hint(f"store {directory}/id.key securely: every gateway needs it, even after a restore")
    if erasure:
        output.hint(f"store {directory}/erasure.key offline: with a reader token, it can erase any record")
    output.hint(f"to use the cluster: . {shlex.quote(str(directory / 'env'))}")


@command.command(
    "install",
    epilog=epilog(
        """\
JSON fields: cluster, node, services.
Exit code 3: the bundle is corrupt or intended for another host, or this host
  already has a key, data or a modified config.""",
        """\
Examples:
  # On node-1's host, as root
  replicad-cli bundle install node-1.bundle

  # From the admin machine, without leaving a copy on the host
  ssh root@node-1.example.org replicad-cli bundle install - <node-1.bundle""",
    ),
)
@click.argument("file", type=FilePath())
@click.option("--no-host-check", is_flag=True, help="Install even if the node's address does not belong to this host.")
@click.option("--root", type=FilePath(), default="/", metavar="DIR", help="Write to DIR/etc and DIR/var.")
@output_option
@click.pass_obj
def install(session: Session, *, file: Path, no_host_check: bool, root: Path) -> None:
    """Install a bundle on its host.

    Run this command as root after installing the packages. If FILE is -, the bundle is read from standard input. The
    command fails if the host already has a key, data or a modified config. If it is interrupted, run it again.

    You do not need to run "replicad-cli init". The cluster starts accepting posts once all nodes are running.
    """
    is_piped = str(file) == "-"
    with open(_STDIN_DESCRIPTOR if is_piped else file, "rb", closefd=not is_piped) as stream:
        # Read one byte past the limit so that the parser can detect an oversized file.
        host_bundle = bundle.parse_bundle(stream.read(bundle.BUNDLE_BYTES + 1))
    config = host_bundle.config
    output = Output(session)
    if not no_host_check and not bundle.is_this_host(host_bundle.host):
        raise OperatorError(
            f"the {config.node} bundle is for host {host_bundle.host}, which does not resolve to a local address;"
            " use this host's bundle, or pass --no-host-check if the host is behind NAT or not in DNS yet"
        )
    bundle.install(host_bundle, root)
    output.show_completed(
        f"installed {config.node} of cluster {config.cluster}",
        {"cluster": config.cluster, "node": config.node, "services": host_bundle.services},
    )
    copies = "it" if is_piped else f"{file} and all its copies"
    output.hint(f"the bundle contains private keys: delete {copies}")
    output.hint(f"to start the node: systemctl enable --now {' '.join(host_bundle.services)}")
