"""The runtime that drives the core state machines. It provides the event loop, disk I/O, repair and rate limiting."""
