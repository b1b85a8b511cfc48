"""The ``replicad-cli doctor`` checks, which :mod:`.diagnose` runs in three stages:

1. :mod:`.files` reads the files of the local node, that is, the node whose config was passed to the command.
2. :mod:`.host` inspects this host, and :mod:`.probe` requests the status of every node.
3. :mod:`.local_node`, :mod:`.outbound` and :mod:`.cluster` evaluate the responses without further I/O.

Running nodes already monitor their links, clocks and settings (:mod:`replicad.core.monitor`), so doctor simply relays
the problems they report. It adds checks for what the nodes cannot observe: the state of this host and its files, and
whether it can open new connections.
"""
