"""Coverage-guided fuzzing of one target with atheris: python -m tests.fuzz.guided TARGET LIBFUZZER-ARGUMENTS...

:mod:`tests.fuzz.campaign` runs this module in a subprocess, because atheris instruments modules on import and libFuzzer
exits the process when it finishes.
"""

from __future__ import annotations

import sys
import warnings

import atheris


def main() -> None:
    with atheris.instrument_imports(include=["replicad"], enable_loader_override=False):
        from tests.fuzz.targets import TARGETS  # noqa: PLC0415 - instrumented as it is imported
    target = TARGETS[sys.argv[1]]
    target.seeds()  # do one-time setup before inputs are timed
    warnings.simplefilter("error")
    # In merge mode, libFuzzer re-executes argv[0] through a shell.
    command = f"{sys.executable} -m tests.fuzz.guided {target.name}"
    atheris.Setup([command, *sys.argv[2:]], lambda data: void(target.run(data[: target.max_bytes])))
    atheris.Fuzz()


def void(_: object) -> None:
    """Discard the target's return value, which libFuzzer would otherwise interpret."""


if __name__ == "__main__":
    main()
