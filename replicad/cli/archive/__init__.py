"""The ``replicad-archive`` program: its options and output. The work is done by :mod:`replicad.archive`.

It lives here because it shares options, output and exit codes with ``replicad-cli``. It may import whatever the rest of
``cli`` may, and is the only code that imports ``replicad.archive``. ``replicad-cli`` does not load it.

Start with command.py. search_commands.py adds ``list`` and ``count``, and options.py has the options that they share.
"""
