"""Read the log by offset. ``reader`` is shared by all services, and ``service`` serves replicad's own clients."""
