"""The ``replicad`` command, also run by ``python -m replicad``.

The order of the steps matters:

1. Catch SIGHUP. It asks for a reload, but would end the process if it came during the slow imports.
2. Open the standard streams that are closed, so that no other file gets their descriptors.
3. Set gRPC's environment variables, and only then import the modules that load gRPC, which reads them once.
"""

from __future__ import annotations

import os
import signal
import sys
from typing import TYPE_CHECKING

from replicad.process.hangup import EarlySighup

if TYPE_CHECKING:
    from replicad.config.tuning import Tuning


def main(tuning: Tuning | None = None) -> int:
    """Run the command and return its exit code. Only tests pass ``tuning``."""
    hangup = EarlySighup()
    try:
        from replicad.files import fill_standard_streams  # noqa: PLC0415 - what they import takes 20 ms
        from replicad.net import grpc_tuning  # noqa: PLC0415

        fill_standard_streams()
        grpc_tuning.tune(os.environ)
        from replicad.daemon import command  # noqa: PLC0415 - gRPC reads its environment at import

        return command.main(hangup=hangup, tuning=tuning)
    except KeyboardInterrupt:  # before the node handles the signal itself
        return 128 + signal.SIGINT  # as a shell reports Ctrl-C


if __name__ == "__main__":
    sys.exit(main())
