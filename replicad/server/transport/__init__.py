"""A node's RPC transport: the gRPC server, TLS, authentication, limits, forwarding and peer connections.

This package is independent of what individual RPCs do. Their handlers are in :mod:`replicad.server.services`.
"""
