"""Move committed events from PostgreSQL's audit_outbox table to replicad (see transactions.md).

Usage: python outbox_relay.py

Connections are configured through the PG* variables and the variables that replicad-cli uses. The relay exits if
either system is unavailable, so run it under a supervisor that restarts it.

A row is deleted only after a majority of nodes has stored it. If the relay dies in between, the row is posted again
and deduplicated, which works because the message depends on nothing but the row. The relay keeps no position in the
table, since a slow transaction can commit an older row at any time.
"""

import sys
import time
from datetime import UTC

import psycopg
from psycopg.rows import namedtuple_row

from replicad.client import BadRequest, Client, Erased, IdConflict, NewMessage, Posted, RateLimited, TooLarge

POLL_INTERVAL_S = 0.5
# The database's defaults were chosen for the application, so override those that the relay depends on.
SESSION_SETTINGS = """
    SET client_encoding = 'UTF8';
    SET datestyle = 'ISO';
    SET default_transaction_isolation = 'read committed';
    SET synchronous_commit = on;
    SET idle_in_transaction_session_timeout = '2min';  -- release locks if the relay's host disappears
"""
# With synchronous_commit = off, the application's rows are visible before they are durable. FOR UPDATE makes this
# query a write, so its commit flushes those rows before they are posted. The total order prevents deadlocks.
PENDING_ROWS = """
    SELECT id, stream, occurred_at, payload::text FROM audit_outbox
    WHERE error IS NULL ORDER BY occurred_at, id LIMIT 100
    FOR UPDATE SKIP LOCKED
"""


def relay_batch(database: psycopg.Connection, client: Client) -> int:
    """Post the oldest pending rows, and return their number."""
    rows = database.execute(PENDING_ROWS).fetchall()
    messages = []
    for row in rows:
        event_time = row.occurred_at.astimezone(UTC).isoformat()  # independent of the session's time zone
        messages.append(NewMessage(row.payload, id=f"{row.stream}:{row.id}", headers={"event_time": event_time}))

    row_ids = (row.id for row in rows)
    for results in client.post_many(messages, write_concern="majority"):
        # Commit partial progress, or a batch that exceeds a rate limit would be resent forever.
        with database.transaction():
            for result in results:
                row_id = next(row_ids)
                if isinstance(result, Posted):
                    database.execute("DELETE FROM audit_outbox WHERE id = %s", [row_id])
                elif isinstance(result, BadRequest | Erased | IdConflict | TooLarge) or result.variant == "LIMITED":
                    error = f"{result.name}: {result}"
                    print(f"event {row_id} was rejected and remains in audit_outbox: {error}", file=sys.stderr)
                    database.execute("UPDATE audit_outbox SET error = %s WHERE id = %s", [error, row_id])
                # Other errors are not specific to the row, so it stays pending and post_many raises next.
    return len(rows)


def main() -> None:
    # stream=False overrides REPLICAD_STREAM, which would change the IDs.
    with psycopg.connect(autocommit=True, row_factory=namedtuple_row) as database, Client(stream=False) as client:
        database.execute(SESSION_SETTINGS)
        while True:
            try:
                if relay_batch(database, client) == 0:
                    time.sleep(POLL_INTERVAL_S)
            except RateLimited as error:
                print(error, file=sys.stderr)
                time.sleep(error.retry_after_s or POLL_INTERVAL_S)


if __name__ == "__main__":
    main()
