"""Work around faults of the *poller*, the thread that passes gRPC's events to the event loops of a process."""

from __future__ import annotations

import logging


def hide_needless_errors() -> None:
    """Keep asyncio from logging the harmless errors of a process with several event loops."""
    logging.getLogger("asyncio").addFilter(_is_worth_logging)


def _is_worth_logging(record: logging.LogRecord) -> bool:
    if not isinstance(record.exc_info, tuple) or "PollerCompletionQueue._handle_events" not in str(record.msg):
        return True
    _, error, _ = record.exc_info
    # Each event wakes all loops, also the application's, and all but one find nothing to read (grpc/grpc#25364).
    is_empty = isinstance(error, BlockingIOError)
    # The end of a cancelled call can arrive after its loop was closed.
    is_late = isinstance(error, RuntimeError) and str(error) == "Event loop is closed"
    return not (is_empty or is_late)
