"""PostgreSQL: one INSERT per transaction, synced here and on one of two synchronous standbys (ANY 1)."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.events import in_batches, new_events, payload_of
from benchmarks.others.system import CALLERS, BenchmarkError, Measures, Result, Size, result_of, run, wait_until
from replicad.dev import free_ports

_PROGRAMS = Path("/usr/lib/postgresql")  # Debian's, by version; not in PATH
_USER = "postgres"  # PostgreSQL refuses to run as root
_TABLE = "CREATE TABLE log (number bigserial PRIMARY KEY, at timestamptz DEFAULT now(), payload bytea)"
_EVENTS = "CREATE TABLE events (number bigserial PRIMARY KEY, id text UNIQUE, verb text, actor text, payload text)"
_INSERT_EVENTS = "INSERT INTO events (id, verb, actor, payload) VALUES %s ON CONFLICT (id) DO NOTHING;\n"
_INSERT = "INSERT INTO log (payload) VALUES (decode(repeat('78', 100), 'hex'));\n"


class PostgreSql:
    name = "PostgreSQL"

    def missing(self) -> str:
        return "" if _programs() is not None else "postgresql"

    @contextlib.contextmanager
    def running(self, directory: Path) -> Iterator[Measures]:
        with primary(directory, standbys=2) as server:
            server.ask(_TABLE)
            server.ask(_EVENTS)
            script = directory / "insert.sql"
            script.write_text(_INSERT)
            pgbench = [*server.command("pgbench"), "-n", "-M", "prepared", "-j", "1", "-f", str(script)]
            yield {
                **{
                    (name, "pgbench"): partial(_measure, [*pgbench, "-c", str(n)], server.work)
                    for name, n in CALLERS.items()
                },
                ("W9", "psql"): partial(_in_bulk, server, directory / "events.sql"),
            }


class Server(NamedTuple):
    """A running server."""

    programs: Path
    port: int
    work: Path  # a directory that its user may write

    def command(self, program: str) -> list[str]:
        """Return the command line with which a client program connects to it."""
        return [str(self.programs / program), "-h", "127.0.0.1", "-p", str(self.port), "-U", _USER]

    def ask(self, *commands: str) -> str:
        """Return the output of psql for these commands, in one session. Raises BenchmarkError."""
        return run(
            [*self.command("psql"), "-Atq", "--set=ON_ERROR_STOP=1", *(f"-c{each}" for each in commands)], user=_USER
        )


@contextlib.contextmanager
def primary(directory: Path, *, standbys: int) -> Iterator[Server]:
    """Run a server, whose commits wait for one of its standbys if it has any. Raises BenchmarkError."""
    programs, ports, work = _programs(), free_ports(1 + standbys), directory / "work"
    if programs is None:
        raise BenchmarkError("PostgreSQL is not installed")
    directory.chmod(0o755)
    run(["install", "-d", "-m", "755", *(["-o", _USER] if os.geteuid() == 0 else []), str(work)])

    def pg(program: str, number: int, *arguments: str) -> None:
        run([str(programs / program), "-D", str(work / str(number)), *arguments], user=_USER)

    def start(number: int) -> None:
        flags = f"-c port={ports[number]} -c listen_addresses=127.0.0.1 -c unix_socket_directories={work}"
        pg("pg_ctl", number, "-w", "-l", str(work / f"{number}.log"), "-o", flags, "start")
        stack.callback(pg, "pg_ctl", number, "-m", "immediate", "stop")

    with contextlib.ExitStack() as stack:
        pg("initdb", 0, "-A", "trust", "-U", _USER)
        start(0)
        server = Server(programs, ports[0], work)
        for number in range(1, 1 + standbys):
            source = f"host=127.0.0.1 port={ports[0]} user={_USER} application_name=s{number}"
            pg("pg_basebackup", number, "-R", "-c", "fast", "-d", source)
            start(number)
        if standbys:
            server.ask("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'", "SELECT pg_reload_conf()")
            quorum = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
            wait_until(lambda: int(server.ask(quorum)) == standbys, "replication of PostgreSQL")
        yield server


def _programs() -> Path | None:
    """Return the directory with the programs of the newest version."""
    versions = [each for each in _PROGRAMS.glob("*/bin") if (each / "pgbench").exists() and (each / "initdb").exists()]
    return max(versions, key=lambda each: int(each.parent.name), default=None)


def _measure(pgbench: Sequence[str], work: Path, size: Size) -> Result:
    whole_s = max(1, round(size.seconds))  # pgbench accepts only whole seconds
    run([*pgbench, "-T", "1", "postgres"], user=_USER)  # a warm-up
    run([*pgbench, "-T", str(whole_s), "-l", "--log-prefix", str(work / "latencies"), "postgres"], user=_USER)
    latencies_s: list[float] = []
    for log in work.glob("latencies.*"):
        latencies_s += [int(line.split()[2]) / 1e6 for line in log.read_text().splitlines()]
        log.unlink()
    return result_of(latencies_s, whole_s)


def _in_bulk(server: Server, script: Path, size: Size) -> Result:
    """Insert each batch of events in one transaction. As in replicad, an id that the table has is left out."""
    with script.open("w") as file:
        for batch in in_batches(new_events(size.events)):
            rows = [(each.id, *(each.headers or {}).values(), payload_of(each).decode()) for each in batch]
            values = ", ".join(map(repr, rows))  # they have no single quotes, so this is SQL
            file.write(_INSERT_EVENTS % values)
    began = time.perf_counter()
    server.ask(rf"\i {script}")
    return Result(size.events / (time.perf_counter() - began))
