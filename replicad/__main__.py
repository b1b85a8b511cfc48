"""The ``replicad`` command, also run by ``python -m replicad``.

The order of the steps matters: SIGHUP handler, standard streams, gRPC's environment, and only then the imports that
load gRPC.
"""

from __future__ import annotations

import os
import signal
import sys

from replicad.process.hangup import Hangup


def main() -> int:
    """Run the command and return its exit code."""
    hangup = Hangup()
    try:
        from replicad.files import fill_standard_streams  # noqa: PLC0415 - what they import takes 20 ms
        from replicad.net import grpc_tuning  # noqa: PLC0415

        fill_standard_streams()
        grpc_tuning.tune(os.environ)
        from replicad.daemon import command  # noqa: PLC0415 - gRPC reads its environment at import

        return command.main(hangup=hangup)
    except KeyboardInterrupt:  # before the node handles the signal itself
        return 128 + signal.SIGINT


if __name__ == "__main__":
    sys.exit(main())
