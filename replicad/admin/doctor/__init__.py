"""The checks of ``replicad-cli doctor``.

They run in three steps: :mod:`.files` reads the node's files, :mod:`.host` and :mod:`.probe` look at this host and ask
all nodes at the same time, and :mod:`.cluster` evaluates the answers. :mod:`.diagnose` runs them.
"""
