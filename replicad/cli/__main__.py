"""The program ``replicad-cli``, and ``python -m replicad.cli``."""

import gc
import sys


def run() -> int:
    """Run the command line, and return the exit code.

    Most of a short run is imports, which leave little garbage. So the garbage collector is off until main.py has
    imported the command's module.
    """
    gc.disable()
    from replicad.cli.main import main  # noqa: PLC0415

    return main()


if __name__ == "__main__":
    sys.exit(run())
