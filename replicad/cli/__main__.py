"""Entry point for ``replicad-cli`` and ``python -m replicad.cli``."""

import gc
import sys


def run() -> int:
    """Run the CLI and return its exit code.

    To speed up startup, garbage collection is disabled until main.py has imported the command's module. Imports
    dominate the run time of short commands but produce little garbage.
    """
    gc.disable()
    from replicad.cli.main import main  # noqa: PLC0415

    return main()


if __name__ == "__main__":
    sys.exit(run())
