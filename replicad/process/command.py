"""Run the command line of a daemon, with the help and the errors that replicad-cli has."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

import click


def invoke(command: click.Command, argv: Sequence[str], *, obj: object = None) -> Any:
    """Return the result of the command. Exits after --help and --version, and with 2 for an invalid option.

    Unlike click's own ``main``, it leaves Ctrl-C and all other errors to the caller.
    """
    try:
        with command.make_context(command.name, list(argv), obj=obj, help_option_names=["-h", "--help"]) as context:
            return command.invoke(context)
    except click.ClickException as exc:
        exc.show()
        sys.exit(exc.exit_code)
    except click.exceptions.Exit as exc:
        sys.exit(exc.exit_code)
