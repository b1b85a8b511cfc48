"""The node's log in one SQLite database."""

from replicad.storage.sqlite.store import SqliteStore

__all__ = ["SqliteStore"]
