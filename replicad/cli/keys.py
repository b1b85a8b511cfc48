"""The ``replicad-cli keys`` commands for node keys, erasure keys, payload encryption keys and the gateway ID key."""

from __future__ import annotations

import os
from pathlib import Path

import click

from replicad.cli import keys_rotate
from replicad.cli.options import CommandGroup, FilePath, Session, epilog, output_option
from replicad.cli.output import Output
from replicad.config.values import is_name
from replicad.files import is_file
from replicad.log.order_book import KEY_NAME
from replicad.security import fernet_keys, id_key, signing_key

SUFFIX = ".key"


@click.group("keys", cls=CommandGroup, no_args_is_help=False)
@output_option
def command() -> None:
    """Create, show and rotate keys.

    There are four kinds of key: each node signs the log with its own private key, an offline key signs erasure orders,
    clients can encrypt payloads with Fernet keys, and all gateways share an ID key.
    """


command.add_command(keys_rotate.command)


@command.command(
    "generate",
    epilog=epilog(
        """\
JSON fields: node, key_file, public_key.""",
        """\
Examples:
  # On node-1's host
  replicad-cli keys generate node-1 --out /etc/replicad/node.key""",
    ),
)
@click.argument("node")
@click.option(
    "--out",
    "path",
    type=FilePath(),
    metavar="FILE",
    help=f"Key file to create. An existing file is never overwritten.  [default: ./NODE{SUFFIX}]",
)
@output_option
@click.pass_obj
def generate(session: Session, node: str, path: Path | None) -> None:
    """Create a node's signing key and print its public key.

    The private key is written to a file with mode 0600 and is needed only by this node. Add the public key to every
    node's config, as the public_key of NODE.
    """
    if not is_name(node):
        raise click.UsageError(
            f"{node!r} is not a valid node name: use 1 to 64 characters from a-z 0-9 . _ -, "
            "starting with a letter or digit"
        )
    key_file = path if path is not None else Path(f"{node}{SUFFIX}")
    public_key = signing_key.generate(node, key_file)
    output = Output(session)
    output.show_completed(
        public_key,
        {"node": node, "key_file": str(key_file), "public_key": public_key},
        completed=f"the key was created; run `replicad-cli keys show {key_file}` to print its public key",
    )
    output.hint(f"private key: {key_file} (keep it secret); add the public key above to `nodes` in every node's config")


@command.command(
    "show",
    epilog=epilog(
        """\
JSON fields: node, key_file, public_key.""",
        """\
Examples:
  # Show the local node's public key
  replicad-cli keys show /etc/replicad/node.key

  # Show the public key in ./node-1.key
  replicad-cli keys show node-1""",
    ),
)
@click.argument("file_or_node", metavar="FILE|NODE")
@click.option("--node", metavar="NODE", help="Name of the node; required if the key file does not contain it.")
@output_option
@click.pass_obj
def show(session: Session, file_or_node: str, node: str | None) -> None:
    """Print the public key for a private key file.

    Add the printed key, which includes the node name, to every node's config.
    """
    key_file = Path(file_or_node)
    is_path = os.sep in file_or_node or file_or_node.endswith(SUFFIX) or is_file(key_file)
    if not is_path:  # treat it as a node name and use the default path of `keys generate`
        key_file = Path(f"{file_or_node}{SUFFIX}")
        node = node or file_or_node
    if node is not None and not is_name(node):
        raise click.UsageError(f"{node!r} is not a valid node name; use --node NAME")
    key = signing_key.load_signer(key_file, node).verifier
    Output(session).show(key.line, {"node": key.name, "key_file": str(key_file), "public_key": key.line})


@command.command(
    "generate-erasure",
    epilog=epilog(
        """\
JSON fields: key_file, public_key.""",
        """\
Examples:
  # On your own machine, not on a node
  replicad-cli keys generate-erasure --out erasure.key""",
    ),
)
@click.option(
    "--out",
    "path",
    type=FilePath(),
    default=f"{KEY_NAME}{SUFFIX}",
    metavar="FILE",
    help=f"Key file to create. An existing file is never overwritten.  [default: ./{KEY_NAME}{SUFFIX}]",
)
@output_option
@click.pass_obj
def generate_erasure(session: Session, path: Path) -> None:
    """Create a key that signs erasure orders, and print its public key.

    Anyone with this key and a reader token can permanently erase records, so keep it off the nodes. To enable erasure,
    add the public key to erasure_keys in every node's config, and pass it to each archiver as --erasure-key.
    """
    public_key = signing_key.generate(KEY_NAME, path)
    output = Output(session)
    output.show_completed(
        public_key,
        {"key_file": str(path), "public_key": public_key},
        completed=f"the key was created; run `replicad-cli keys show {path}` to print its public key",
    )
    output.hint(f"private key: {path} (keep it off the nodes); add the public key above to erasure_keys on every node")


@command.command(
    "generate-fernet",
    epilog=epilog(
        """\
To rotate keys, list the new key first: set FERNET_KEY=NEW,OLD, or put it on
  the first line of the key file. Clients encrypt with the first key and try
  all keys when decrypting.
JSON fields: key, or key_file with --out.""",
        """\
Examples:
  # Write a new key file
  replicad-cli keys generate-fernet --out team.key

  # Use a new key in this shell
  export FERNET_KEY=$(replicad-cli keys generate-fernet)""",
    ),
)
@click.option(
    "--out",
    "path",
    type=FilePath(),
    metavar="FILE",
    help="Write the key to this new file, with mode 0600.  [default: standard output]",
)
@output_option
@click.pass_obj
def generate_fernet(session: Session, path: Path | None) -> None:
    """Create a key for client-side payload encryption.

    Anyone who holds the key can decrypt payloads and create valid new ones. The key is never sent to the nodes, so if
    you lose it, the payloads cannot be decrypted.
    """
    key = fernet_keys.generate()
    if path is None:
        Output(session).show(key, {"key": key})
        return
    fernet_keys.write_new_file(path, key)
    Output(session).show(f"key file: {path}", {"key_file": str(path)})


@command.command(
    "generate-id",
    epilog=epilog(
        """\
JSON fields: key_file, fingerprint.""",
        """\
Examples:
  # Run once, if the cluster does not have an ID key yet
  replicad-cli keys generate-id --out id.key""",
    ),
)
@click.option(
    "--out",
    "path",
    type=FilePath(),
    default=id_key.FILE_NAME,
    metavar="FILE",
    help=f"Key file to create. An existing file is never overwritten.  [default: ./{id_key.FILE_NAME}]",
)
@output_option
@click.pass_obj
def generate_id(session: Session, path: Path) -> None:
    """Create the gateway ID key and print its fingerprint.

    Gateways use this key to derive record IDs for events from log shippers. Because the key is secret, an attacker
    cannot use an ID to confirm a guess about an event's content. Pass the key file to every gateway with --id-key, and
    set id_key_fingerprint in every node's config.

    Changing the key changes the IDs, so an event that is resent after the change is stored twice. Drain and stop all
    senders before you install a new key.
    """
    fingerprint = id_key.generate_id_key(path).fingerprint
    output = Output(session)
    output.show_completed(
        fingerprint,
        {"key_file": str(path), "fingerprint": fingerprint},
        completed=f"the key was created; its fingerprint is {fingerprint}",
    )
    output.hint(f"ID key: {path} (keep it secret and back it up); set the nodes' id_key_fingerprint to the value above")
