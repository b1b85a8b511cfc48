"""Read the log by offset: ``reader`` for all services, and ``service`` for replicad's own clients."""
