"""Command definitions for ``replicad-cli keys rotate``. :mod:`replicad.cli.rotation_steps` runs the steps."""

from __future__ import annotations

from pathlib import Path

import click

from replicad.cli.options import CommandGroup, FilePath, Session, config_option, epilog, output_option, timeout_option

_FIELDS = """\
JSON fields: node, state (steady, prepared, activated), key_file, key_id,
  next_key_id, old_key_ids, signs_with (null if unknown), public_key and
  former_keys (the values for every node's config), unaware (nodes whose
  config is missing a key), unreachable, next."""


@click.group("rotate", cls=CommandGroup, no_args_is_help=False)
@output_option
def command() -> None:
    """Replace a node's signing key without stopping the cluster.

    Run prepare, activate and retire, in that order, on the node's host as root or as the owner of the key file. Each
    step prints instructions that you must follow before the next step can succeed. All steps are safe to repeat.

    AUTH_TOKEN must be set, because these commands query the other nodes to check which keys are trusted. TLS
    connections are verified against REPLICAD_CA or the CA bundle from the node's config.
    """


def _add_step(name: str, task: str, help_text: str) -> None:
    """Register the subcommand for one key rotation step. ``task`` describes the example shown in its help."""
    examples = f"""\
Examples:
  # {task}
  replicad-cli keys rotate {name} --config /etc/replicad.yaml

  # Specify the key file if it is provided by systemd instead of the config
  replicad-cli keys rotate {name} --key /etc/replicad/node.key"""

    @command.command(name, help=help_text, epilog=epilog(_FIELDS, examples))
    @config_option("Config of the node whose key is being rotated.")
    @click.option(
        "--key",
        "key_file",
        type=FilePath(),
        metavar="FILE",
        help="The node's private key file.  [default: key in the config]",
    )
    @timeout_option("2s", "How long to wait for each node.")
    @output_option
    @click.pass_obj
    def step(session: Session, config_file: Path, key_file: Path | None, timeout_s: float) -> None:
        from replicad.cli import rotation_steps  # noqa: PLC0415 - imports gRPC

        rotation_steps.run_step(name, session, config_file, key_file, timeout_s)


_add_step("status", "Show the next step", "Show the rotation state and the next step without changing anything.")
_add_step(
    "prepare",
    "Create the next key for the local node",
    """Create the next key and show what to add to every node's config.

    The node keeps signing with its current key. If a rotation is already in progress, the existing next key is shown.
    """,
)
_add_step(
    "activate",
    "Switch to the next key",
    """Replace the node's key file with the next key. The change takes effect after a reload.

    The command fails if the new key is missing from the config of this node or any reachable node, or if a majority is
    not reachable. A node that was unreachable cannot store records signed with the new key until you add the key to its
    config, after which it catches up automatically.
    """,
)
_add_step(
    "retire",
    "Remove the old key",
    """Show the offset up to which the old key is valid, and delete the old key file.

    The command fails if the node might still be signing with the old key. In every node's config, set the old key's
    `until` to the printed offset. After that, the key can no longer be used to sign new records.
    """,
)
