"""The connections between nodes.

Every node keeps a replication stream to every other node (``dialer``), and accepts the streams of the others
(``acceptor``). The side that has connected sends the frames of a master or candidate, and the other side answers as a
worker or voter. Single requests to another node use ``calls``.
"""
