"""How calls reach a node and leave it: the gRPC server, TLS, authentication, limits, forwarding, and other nodes.

Nothing here knows what a method does. The handlers are in :mod:`replicad.services`.
"""
