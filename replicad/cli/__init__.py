"""The ``replicad-cli`` command-line tool.

Each command lives in its own module, which main.py imports on demand. options.py defines the shared options, output.py
prints results, and errors.py maps exceptions to messages and exit codes.

A command parses its options, calls ``replicad.admin``, ``replicad.client`` or a lower layer, and prints the result.
"""
