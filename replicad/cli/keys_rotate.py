"""``replicad-cli keys rotate``: the options. :mod:`replicad.cli.rotation_steps` runs a step."""

from __future__ import annotations

from pathlib import Path

import click

from replicad.cli.options import CommandGroup, FilePath, Session, config_option, epilog, output_option, timeout_option

_FIELDS = """\
JSON fields: node, state (steady, prepared, activated), key_file, key_id,
  next_key_id, old_key_ids, signs_with (null if unknown), public_key and
  former_keys (as every node's config must have them), unaware (nodes whose
  config lacks a key), unreachable, next."""


@click.group("rotate", cls=CommandGroup, no_args_is_help=False)
@output_option
def command() -> None:
    """Replace a node's signing key while the cluster runs.

    The steps are: prepare, activate, retire. Run them on the node's host, as the owner of its key file or as root. Each
    step shows what to do before the next one, and refuses to continue until that is done. You can repeat every step
    safely.

    The command asks the other nodes which keys they know. It needs AUTH_TOKEN for that. With TLS, it uses REPLICAD_CA
    or the CA bundle in the node's config.
    """


def _add_step(name: str, task: str, help_text: str) -> None:
    """Add the command for one step; all steps have the same options. ``task`` is the title of its example."""
    examples = f"""\
Examples:
  # {task}
  replicad-cli keys rotate {name} --config /etc/replicad.yaml

  # The config does not name the key file, because systemd provides the key
  replicad-cli keys rotate {name} --key /etc/replicad/node.key"""

    @command.command(name, help=help_text, epilog=epilog(_FIELDS, examples))
    @config_option("Config of the node whose key is replaced.")
    @click.option(
        "--key",
        "key_file",
        type=FilePath(),
        metavar="FILE",
        help="Private key file of the node.  [default: key in the config]",
    )
    @timeout_option("2s", "How long to wait for each node.")
    @output_option
    @click.pass_obj
    def step(session: Session, config_file: Path, key_file: Path | None, timeout_s: float) -> None:
        from replicad.cli import rotation_steps  # noqa: PLC0415 - imports gRPC

        rotation_steps.run_step(name, session, config_file, key_file, timeout_s)


_add_step("status", "What is the next step?", "Show the state of the rotation and the next step. Changes nothing.")
_add_step(
    "prepare",
    "Create the next key of this host's node",
    """Create the next key and show what to add to every node's config.

    The node continues to sign with its current key. During a rotation, the command shows the existing next key again.
    """,
)
_add_step(
    "activate",
    "Use the next key",
    """Replace the node's key file with the next key. The node uses it after a reload.

    The command refuses if the config of this node or of a node that answers does not have the new key, or if no
    majority answers. A node that does not answer cannot store records signed with the new key until its config has it.
    It then catches up automatically.
    """,
)
_add_step(
    "retire",
    "Remove the old key",
    """Show the offset up to which the old key is valid, and delete the old key file.

    The command refuses if the node may still sign with the old key. Add the offset to every node's config, as until
    of the old key. After that, nobody can sign new records with it.
    """,
)
