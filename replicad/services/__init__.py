"""The features of a node, each in a module or directory of its own.

A feature is a :class:`~replicad.services.service.Service`. :mod:`replicad.daemon.services` has the list of all.
"""
