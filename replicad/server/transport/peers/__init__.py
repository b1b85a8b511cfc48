"""Connections between nodes.

Every node maintains an outgoing replication stream to each peer (``dialer``) and accepts an incoming stream from each
peer (``acceptor``). On a given stream, the node that opened it acts as the master or candidate, and the other node
responds as a worker or voter. The ``calls`` module handles one-off requests to another node.
"""
