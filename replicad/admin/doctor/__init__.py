"""The checks of ``replicad-cli doctor``. :mod:`.diagnose` runs them in three steps:

1. :mod:`.files` reads the files of the *local node*, which is the node whose config the command was given.
2. :mod:`.host` looks at this host, and :mod:`.probe` connects to all nodes and asks for their status.
3. :mod:`.local_node`, :mod:`.outbound` and :mod:`.cluster` evaluate the answers, without any I/O.

Running nodes compare their links, clocks and settings themselves (:mod:`replicad.core.monitor`), and doctor only shows
the problems that they report. Its own checks are for what no node can know: the state of this host and of its files,
and whether new connections from here succeed.
"""
