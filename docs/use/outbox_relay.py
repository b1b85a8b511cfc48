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
from itertools import chain

import psycopg
from psycopg.rows import namedtuple_row

from replicad.client import Client, NewMessage, ServiceError

POLL_INTERVAL_S = 0.5
CLAIM_ROWS = """
    SELECT id, stream, occurred_at, payload::text FROM audit_outbox
    WHERE error IS NULL ORDER BY occurred_at LIMIT 100
    FOR UPDATE SKIP LOCKED
"""


def relay_batch(database: psycopg.Connection, client: Client) -> int:
    """Post the oldest rows that no other relay has claimed, and return their number."""
    with database.transaction():
        rows = database.execute(CLAIM_ROWS).fetchall()
        messages = []
        for row in rows:
            event_time = row.occurred_at.astimezone(UTC).isoformat()  # independent of the session's time zone
            messages.append(NewMessage(row.payload, id=f"{row.stream}:{row.id}", headers={"event_time": event_time}))

        # An outage or an invalid token raises here, so any error in the list is specific to its row.
        results = list(chain.from_iterable(client.post_many(messages, write_concern="majority")))

        for row, result in zip(rows, results, strict=True):
            if isinstance(result, ServiceError):
                error = f"{result.name}: {result}"
                print(f"event {row.id} was rejected and remains in audit_outbox: {error}", file=sys.stderr)
                database.execute("UPDATE audit_outbox SET error = %s WHERE id = %s", [error, row.id])
            else:
                database.execute("DELETE FROM audit_outbox WHERE id = %s", [row.id])
    return len(rows)


def main() -> None:
    # stream=False overrides REPLICAD_STREAM, which would change the IDs.
    with psycopg.connect(autocommit=True, row_factory=namedtuple_row) as database, Client(stream=False) as client:
        # Release claimed rows to other relays if this one hangs or its host disappears.
        database.execute("SET idle_in_transaction_session_timeout = '2min'")
        while True:
            if relay_batch(database, client) == 0:
                time.sleep(POLL_INTERVAL_S)


if __name__ == "__main__":
    main()
