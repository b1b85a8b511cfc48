"""The ``replicad-cli`` command-line tool.

Each command lives in its own module, which main.py imports on demand. options.py defines the shared options, output.py
prints results, and errors.py maps exceptions to messages and exit codes.

A command parses its options, calls ``replicad.admin`` or a library, and prints the result. archive/ contains the
commands of ``replicad-archive``. Nothing outside this package imports it.
"""
