"""PostgreSQL: one INSERT per transaction, synced on the primary and one of two synchronous standbys (ANY 1)."""

from __future__ import annotations

import contextlib
import math
import os
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.events import CONNECTIONS, in_batches, new_events, payload_of
from benchmarks.indexing import DiskUsage
from benchmarks.others.system import CALLERS, BenchmarkError, Measures, Result, Size, result_of, run, wait_until
from benchmarks.workloads import WARM_UP_SHARE
from replicad.dev import free_ports

_WORDS = "to_tsvector('simple', payload)"
_PROGRAMS = Path("/usr/lib/postgresql")  # Debian installs each version here, outside PATH
_USER = "postgres"  # PostgreSQL refuses to run as root
_TABLE = "CREATE TABLE log (number bigserial PRIMARY KEY, at timestamptz DEFAULT now(), payload bytea)"
_EVENTS = "CREATE TABLE events (number bigserial PRIMARY KEY, id text UNIQUE, verb text, actor text, payload text)"
_INSERT_EVENTS = "INSERT INTO events (id, verb, actor, payload) VALUES %s ON CONFLICT (id) DO NOTHING;\n"
_INSERT = "INSERT INTO log (payload) VALUES (decode(repeat('78', 100), 'hex'));\n"
_SEARCH_INDEXES = (f"CREATE INDEX by_words ON events USING gin ({_WORDS})", "CREATE INDEX by_user ON events (actor)")
#: With default settings, page evictions, checkpoints and frequent small GIN merges would slow down bulk loads.
_TUNING = "-c shared_buffers=512MB -c max_wal_size=8GB -c work_mem=64MB -c gin_pending_list_limit=16MB"


class PostgreSql:
    name = "PostgreSQL"

    def missing(self) -> str:
        return "" if _programs() is not None else "postgresql"

    @contextlib.contextmanager
    def running(self, directory: Path) -> Iterator[Measures]:
        with primary(directory, standbys=2) as server:
            server.execute(_TABLE)
            script = directory / "insert.sql"
            script.write_text(_INSERT)
            pgbench = [*server.command("pgbench"), "-n", "-M", "prepared", "-j", "1", "-f", str(script)]
            yield {
                **{
                    (name, "pgbench"): partial(_measure, [*pgbench, "-c", str(n)], server.work)
                    for name, n in CALLERS.items()
                },
                ("W9", "psql"): partial(_in_bulk, server, 1),
                ("W9", f"psql, {CONNECTIONS} connections"): partial(_in_bulk, server, CONNECTIONS),
                ("W9/indexed", f"psql, {CONNECTIONS} connections"): partial(_until_indexed, server),
            }


class Server(NamedTuple):
    """A running server."""

    programs: Path
    port: int
    work: Path  # a directory writable by the server's user

    @property
    def pid(self) -> int:
        return int((self.work / "0/postmaster.pid").read_text().split()[0])

    def command(self, program: str) -> list[str]:
        """Return the command line that connects a client program to this server."""
        return [str(self.programs / program), "-h", "127.0.0.1", "-p", str(self.port), "-U", _USER]

    def execute(self, *commands: str) -> str:
        """Run the commands in one psql session and return the output. Raises BenchmarkError."""
        return run(
            [*self.command("psql"), "-Atq", "--set=ON_ERROR_STOP=1", *(f"-c{each}" for each in commands)], user=_USER
        )


@contextlib.contextmanager
def primary(directory: Path, *, standbys: int) -> Iterator[Server]:
    """Run a new or existing primary. If it has standbys, each commit waits for one of them. Raises BenchmarkError."""
    programs, ports, work = _programs(), free_ports(1 + standbys), directory / "work"
    if programs is None:
        raise BenchmarkError("PostgreSQL is not installed")
    directory.chmod(0o755)
    run(["install", "-d", "-m", "755", *(["-o", _USER] if os.geteuid() == 0 else []), str(work)])

    def pg(program: str, number: int, *arguments: str) -> None:
        run([str(programs / program), "-D", str(work / str(number)), *arguments], user=_USER)

    def start(number: int) -> None:
        flags = f"-c port={ports[number]} -c listen_addresses=127.0.0.1 -c unix_socket_directories={work}"
        pg("pg_ctl", number, "-w", "-l", str(work / f"{number}.log"), "-o", f"{flags} {_TUNING}", "start")
        stack.callback(pg, "pg_ctl", number, "-m", "immediate", "stop")

    with contextlib.ExitStack() as stack:
        if not (work / "0").exists():
            pg("initdb", 0, "-A", "trust", "-U", _USER)
        start(0)
        server = Server(programs, ports[0], work)
        for number in range(1, 1 + standbys):
            source = f"host=127.0.0.1 port={ports[0]} user={_USER} application_name=s{number}"
            pg("pg_basebackup", number, "-R", "-c", "fast", "-d", source)
            start(number)
        if standbys:
            server.execute("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'", "SELECT pg_reload_conf()")
            quorum = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
            wait_until(lambda: int(server.execute(quorum)) == standbys, "PostgreSQL replication to start")
        yield server


def _programs() -> Path | None:
    """Return the bin directory of the newest installed version."""
    versions = [each for each in _PROGRAMS.glob("*/bin") if (each / "pgbench").exists() and (each / "initdb").exists()]
    return max(versions, key=lambda each: int(each.parent.name), default=None)


def _measure(pgbench: Sequence[str], work: Path, size: Size) -> Result:
    whole_s = max(1, round(size.seconds))  # pgbench accepts only whole seconds
    run([*pgbench, "-T", str(math.ceil(WARM_UP_SHARE * size.seconds)), "postgres"], user=_USER)
    run([*pgbench, "-T", str(whole_s), "-l", "--log-prefix", str(work / "latencies"), "postgres"], user=_USER)
    latencies_s: list[float] = []
    for log in work.glob("latencies.*"):
        latencies_s += [int(line.split()[2]) / 1e6 for line in log.read_text().splitlines()]
        log.unlink()
    return result_of(latencies_s, whole_s)


def _in_bulk(server: Server, connections: int, size: Size) -> Result:
    _create_table(server)
    return Result(size.events / _insert_events(server, connections, size.events))


def _until_indexed(server: Server, size: Size) -> Result:
    """Insert events into a table with search indexes, and wait until each standby can search them too."""
    _create_table(server, *_SEARCH_INDEXES)
    inserted_s = _insert_events(server, CONNECTIONS, size.events)
    acknowledged_at = time.perf_counter()
    _wait_for_standbys(server)
    waited_s = time.perf_counter() - acknowledged_at
    # After a burst, the pending list and reusable free pages make up over half of a GIN index, so rebuild it first.
    server.execute("SET maintenance_work_mem = '1GB'", "REINDEX INDEX by_words")
    index_bytes = int(server.execute("SELECT pg_table_size('by_words') + pg_table_size('by_user')"))
    total_bytes = int(server.execute("SELECT pg_total_relation_size('events')"))
    return Result(size.events / (inserted_s + waited_s), usage=DiskUsage(total_bytes - index_bytes, index_bytes))


def _create_table(server: Server, *indexes: str) -> None:
    """Create an empty events table and wait for the standbys to finish replaying the previous workload."""
    server.execute("DROP TABLE IF EXISTS events", _EVENTS, *indexes)
    _wait_for_standbys(server)


def _wait_for_standbys(server: Server) -> None:
    """Wait until all standbys have replayed every transaction committed so far."""
    position = server.execute("SELECT pg_current_wal_flush_lsn()").strip()
    query = f"SELECT bool_and(replay_lsn >= '{position}') FROM pg_stat_replication"  # noqa: S608 - from the server
    # remote_apply makes a standby report as soon as it has applied this commit, rather than up to ten seconds later.
    server.execute("SET synchronous_commit = remote_apply", "COMMENT ON TABLE events IS 'W9'")
    wait_until(lambda: server.execute(query).strip() == "t", "the PostgreSQL standbys to catch up")


def _insert_events(server: Server, connections: int, count: int) -> float:
    """Insert one batch per transaction, skipping duplicate IDs as replicad does. Return the elapsed seconds."""
    statements = []
    for batch in in_batches(new_events(count)):
        rows = [(event.id, *(event.headers or {}).values(), payload_of(event).decode()) for event in batch]
        values = ", ".join(map(repr, rows))  # valid SQL, because the values contain no single quotes
        statements.append(_INSERT_EVENTS % values)
    commands = []
    for number in range(connections):
        script = server.work / f"events-{number}.sql"
        script.write_text("".join(statements[number::connections]))
        commands.append(rf"\i {script}")
    started_at = time.perf_counter()
    with ThreadPoolExecutor(connections) as threads:
        list(threads.map(server.execute, commands))
    return time.perf_counter() - started_at
