"""Run the subcommand named by the first argument, or the default workloads if there is none.

Only the selected benchmark is imported, because some need optional dependencies or configure gRPC before loading it.
"""

import sys
from importlib import import_module
from pathlib import Path

from benchmarks import SUBCOMMANDS
from benchmarks.runtime import runtime_of

if len(sys.argv) > 2 and sys.argv[1] == "--runtime":
    with runtime_of(Path(sys.argv[2])) as runtime:
        sys.exit(runtime.run(sys.argv[3:]).returncode)
elif len(sys.argv) > 1 and sys.argv[1] in SUBCOMMANDS:
    module = import_module(f"benchmarks.{SUBCOMMANDS[sys.argv[1]].module}")
    sys.exit(module.main(sys.argv[2:]))
else:
    from benchmarks.command import command
    from replicad.cli.main import main

    sys.exit(main(program=command))
