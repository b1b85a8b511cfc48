"""Run the subcommand named by the first argument, or the default workloads if there is none.

Only the selected benchmark is imported, because some need optional dependencies or configure gRPC before loading it.
"""

import sys
from importlib import import_module

from benchmarks import SUBCOMMANDS

if len(sys.argv) > 1 and sys.argv[1] in SUBCOMMANDS:
    module = import_module(f"benchmarks.{SUBCOMMANDS[sys.argv[1]].module}")
    sys.exit(module.main(sys.argv[2:]))
else:
    from benchmarks.command import command
    from replicad.cli.main import main

    sys.exit(main(program=command))
