"""Node features, one per module or package.

Each feature is a :class:`~replicad.server.services.service.Service` and is registered in
:mod:`replicad.server.daemon.services`.
"""
