"""``replicad-cli keys``: signing keys of nodes, keys that encrypt payloads, and the id key of gateways.

The *id key* is a secret that all gateways share. They hash each event with it to make the event's id, so a retry gets
the same id, but an outsider cannot use that id to test guesses of the content.
"""

from __future__ import annotations

import os
from pathlib import Path

import click

from replicad.cli import keys_rotate
from replicad.cli.options import CommandGroup, FilePath, Session, epilog, output_option
from replicad.cli.output import Output
from replicad.config.values import is_name
from replicad.files import is_file
from replicad.security import fernet_keys, id_key, signing_key

SUFFIX = ".key"


@click.group("keys", cls=CommandGroup, no_args_is_help=False)
@output_option
def command() -> None:
    """Create, show and rotate keys.

    Nodes sign the log with a private key each. Clients can encrypt payloads with Fernet keys. Gateways share an
    id key.
    """


command.add_command(keys_rotate.command)


@command.command(
    "generate",
    epilog=epilog(
        """\
JSON fields: node, key_file, public_key.""",
        """\
Examples:
  # On the host of node-1
  replicad-cli keys generate node-1 --out /etc/replicad/node.key""",
    ),
)
@click.argument("node")
@click.option(
    "--out",
    "path",
    type=FilePath(),
    metavar="FILE",
    help=f"New key file; an existing one is never overwritten.  [default: ./NODE{SUFFIX}]",
)
@output_option
@click.pass_obj
def generate(session: Session, node: str, path: Path | None) -> None:
    """Create the signing key of a node and print its public key.

    The private key is written to a file with mode 0600, which only this node needs. Add the public key to the config of
    every node, as public_key of NODE.
    """
    if not is_name(node):
        raise click.UsageError(
            f"{node!r} is not a valid node name: use 1 to 64 of a-z 0-9 . _ -, starting with a letter or digit."
        )
    key_file = path if path is not None else Path(f"{node}{SUFFIX}")
    public_key = signing_key.generate(node, key_file)
    output = Output(session)
    output.show_completed(
        public_key,
        {"node": node, "key_file": str(key_file), "public_key": public_key},
        completed=f"the key was created; to print its public key: replicad-cli keys show {key_file}",
    )
    output.hint(f"private key: {key_file} (keep it secret); add the public key above to `nodes` in every node's config")


@command.command(
    "show",
    epilog=epilog(
        """\
JSON fields: node, key_file, public_key.""",
        """\
Examples:
  # Show the public key of this host's node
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
    """Print the public key of a key file.

    The public key contains the node's name. Add it to the config of every node.
    """
    key_file = Path(file_or_node)
    is_path = os.sep in file_or_node or file_or_node.endswith(SUFFIX) or is_file(key_file)
    if not is_path:  # it names a node, whose key is where `keys generate` writes it by default
        key_file = Path(f"{file_or_node}{SUFFIX}")
        node = node or file_or_node
    if node is not None and not is_name(node):
        raise click.UsageError(f"{node!r} is not a valid node name; use --node NAME.")
    key = signing_key.load_signer(key_file, node).verifier
    Output(session).show(key.line, {"node": key.name, "key_file": str(key_file), "public_key": key.line})


@command.command(
    "generate-fernet",
    epilog=epilog(
        """\
To rotate the key, put the new key first: FERNET_KEY=NEW,OLD, or the new key
  on the first line of the key file. Clients encrypt with the first key and
  decrypt with all of them.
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
    """Create a key that clients use to encrypt payloads.

    Everyone who has the key can read the payloads and create valid ones. Nodes never get the key. If you lose it, the
    payloads cannot be decrypted.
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
  # Once for a cluster that has no id key
  replicad-cli keys generate-id --out id.key""",
    ),
)
@click.option(
    "--out",
    "path",
    type=FilePath(),
    default=id_key.FILE_NAME,
    metavar="FILE",
    help=f"New key file; an existing one is never overwritten.  [default: ./{id_key.FILE_NAME}]",
)
@output_option
@click.pass_obj
def generate_id(session: Session, path: Path) -> None:
    """Create the gateways' id key and print its fingerprint.

    With this key, the id of an event from a source does not confirm a guess of its content. Give the file to every
    gateway with --id-key, and set id_key_fingerprint in the config of every node.

    With a new key, an event that is sent again is stored twice. Let all senders finish, and stop them, before you
    install it.
    """
    fingerprint = id_key.generate_id_key(path).fingerprint
    output = Output(session)
    output.show_completed(
        fingerprint,
        {"key_file": str(path), "fingerprint": fingerprint},
        completed=f"the key was created; its fingerprint is {fingerprint}",
    )
    output.hint(f"id key: {path} (keep it secret, with a backup); the line above is the nodes' id_key_fingerprint")
