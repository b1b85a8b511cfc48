"""Connections between nodes.

Every node maintains an outgoing replication stream to each peer (``dialer``) and accepts their incoming streams
(``acceptor``). The dialing side sends master or candidate frames, and the accepting side responds as a worker or voter.
One-off requests to another node use ``calls``.
"""
