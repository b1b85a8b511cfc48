"""Node features, one per module or package.

Each feature is a :class:`~replicad.services.service.Service` and is registered in :mod:`replicad.daemon.services`.
"""
