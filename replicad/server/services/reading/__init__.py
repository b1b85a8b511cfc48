"""Read the log by offset.

``reader`` is shared by all services. ``service`` implements the read RPCs used by replicad's own clients.
"""
