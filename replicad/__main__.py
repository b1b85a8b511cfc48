"""Entry point for ``replicad`` and ``python -m replicad``.

Startup order matters:

1. Install a SIGHUP handler, so that a reload requested during the slow imports does not kill the process.
2. Reopen any closed standard streams, so that other files cannot reuse their descriptors.
3. Set gRPC's environment variables before importing anything that loads gRPC, because it reads them only once.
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
    """Run the ``replicad`` command and return its exit code. The ``tuning`` argument is for tests only."""
    hangup = EarlySighup()
    try:
        from replicad.files import fill_standard_streams  # noqa: PLC0415 - these imports take 20 ms
        from replicad.net import grpc_tuning  # noqa: PLC0415

        fill_standard_streams()
        grpc_tuning.tune(os.environ)
        from replicad.daemon import command  # noqa: PLC0415 - gRPC reads its environment at import

        return command.main(hangup=hangup, tuning=tuning)
    except KeyboardInterrupt:  # the node has not installed its signal handler yet
        return 128 + signal.SIGINT  # shell convention for Ctrl-C


if __name__ == "__main__":
    sys.exit(main())
