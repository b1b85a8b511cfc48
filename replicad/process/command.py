"""Run a daemon's command line with the same help and error formatting as replicad-cli."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

import click


def invoke(command: click.Command, argv: Sequence[str], *, obj: object = None) -> Any:
    """Run the command and return its result. Exits after --help or --version, and with status 2 on a usage error.

    Unlike click's ``main``, this lets Ctrl-C and all other exceptions propagate to the caller.
    """
    try:
        with command.make_context(command.name, list(argv), obj=obj, help_option_names=["-h", "--help"]) as context:
            return command.invoke(context)
    except click.ClickException as exc:
        exc.show()
        sys.exit(exc.exit_code)
    except click.exceptions.Exit as exc:
        sys.exit(exc.exit_code)
