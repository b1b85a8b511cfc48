"""``replicad-cli``: the command line.

Each command is a module; main.py lists them and imports a module when its command is called. options.py has the options
that commands share, output.py prints results, errors.py prints errors and chooses the exit code.

A command parses its options, calls ``replicad.admin``, ``replicad.client`` or a lower package, and prints the result.
"""
