"""Workarounds for gRPC's poller, the thread that dispatches gRPC events to a process's event loops."""

from __future__ import annotations

import logging


def hide_needless_errors() -> None:
    """Stop asyncio from logging harmless poller errors in processes with multiple event loops."""
    logging.getLogger("asyncio").addFilter(_is_worth_logging)


def _is_worth_logging(record: logging.LogRecord) -> bool:
    if not isinstance(record.exc_info, tuple) or "PollerCompletionQueue._handle_events" not in str(record.msg):
        return True
    _, error, _ = record.exc_info
    # Each event wakes every loop, including the application's, but only one finds data to read (grpc/grpc#25364).
    is_empty = isinstance(error, BlockingIOError)
    # A canceled RPC can complete after its loop has been closed.
    is_late = isinstance(error, RuntimeError) and str(error) == "Event loop is closed"
    return not (is_empty or is_late)
