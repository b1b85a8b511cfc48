"""Entry point for ``replicad`` and ``python -m replicad``.

Startup order matters:

1. Install a SIGHUP handler, so that a reload requested during the slow imports does not kill the process.
2. Reopen any closed standard streams, so that other files cannot reuse their descriptors.
3. Set gRPC's environment variables before importing anything that loads gRPC, because it reads them only once.
4. Check the installed libraries before importing the code that needs them.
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
    """Run the daemon or ``replicad dev`` and return its exit code. The ``tuning`` argument is for tests only."""
    hangup = EarlySighup()
    try:
        from replicad.files import fill_standard_streams  # noqa: PLC0415 - these imports take 20 ms
        from replicad.net import grpc_tuning  # noqa: PLC0415

        fill_standard_streams()
        grpc_tuning.tune(os.environ)
        if exit_code := _check_libraries():
            return exit_code
        if sys.argv[1:2] == ["dev"]:
            from replicad import dev  # noqa: PLC0415 - a node does not need it

            hangup.restore()  # only a node reloads on SIGHUP
            return dev.main(sys.argv[2:])
        from replicad.server.daemon import command  # noqa: PLC0415 - gRPC reads its environment at import

        return command.main(hangup=hangup, tuning=tuning)
    except KeyboardInterrupt:  # the node has not installed its signal handler yet
        return 128 + signal.SIGINT  # shell convention for Ctrl-C


def _check_libraries() -> int:
    """Print an error and return its exit code if the installed libraries cannot run a node, or return 0."""
    import grpc  # noqa: PLC0415 - it reads its environment at import

    from replicad.errors import ExitCode  # noqa: PLC0415
    from replicad.process import libraries, streams  # noqa: PLC0415

    if error := libraries.missing_extra("server") or libraries.untested_grpcio(grpc.__version__):
        streams.print_error(f"replicad: {error}")
        return ExitCode.CONFIG
    return ExitCode.OK


if __name__ == "__main__":
    sys.exit(main())
