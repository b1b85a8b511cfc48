"""The ``replicad-cli completion`` command, which prints click's shell completion scripts."""

from __future__ import annotations

import click
from click.shell_completion import BashComplete, FishComplete, ZshComplete

from replicad.cli.options import Session, epilog, output_option
from replicad.cli.output import Output

SHELLS = {"bash": BashComplete, "zsh": ZshComplete, "fish": FishComplete}


@click.command(
    "completion",
    epilog=epilog(
        """\
Examples:
  # bash: install for the current user
  replicad-cli completion bash > ~/.local/share/bash-completion/completions/replicad-cli

  # bash: load into the current shell only
  eval "$(replicad-cli completion bash)"

  # zsh: install into a directory on $fpath
  replicad-cli completion zsh > ~/.zfunc/_replicad-cli

  # fish
  replicad-cli completion fish > ~/.config/fish/completions/replicad-cli.fish"""
    ),
)
@click.argument("shell", type=click.Choice(list(SHELLS)))
@output_option
@click.pass_context
def command(ctx: click.Context, shell: str) -> None:
    """Print the completion script for a shell.

    The Debian packages install these scripts.
    """
    # Avoid source(): it runs the shell to check its version, and a build host may not have that shell installed.
    completer = SHELLS[shell](ctx.find_root().command, {}, "replicad-cli", "_REPLICAD_CLI_COMPLETE")
    script = completer.source_template % completer.source_vars()
    Output(ctx.ensure_object(Session)).show(script.removesuffix("\n"), {"shell": shell, "script": script})
