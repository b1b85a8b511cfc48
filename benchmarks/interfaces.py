"""``python -m benchmarks interfaces``: the CPU time per record of each way into and out of the log.

Send and read W9 events through every interface of a single node and its gateway, at two sizes. The smaller size shows
the startup cost. Writes exclude indexing, and reads start once it has finished. jq, if installed, is the baseline.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import replicad.client  # noqa: F401 - must be imported before gRPC
from benchmarks.command import DEFAULT_DIR
from benchmarks.events import BATCH_EVENTS, new_events, payload_of
from benchmarks.rig import Rig
from replicad.dev import DevCluster, create, free_ports

GROWTH = 10  # the second size is this many times larger

_CURL = 'curl --silent --fail --noproxy "*" --header "Authorization: Bearer $AUTH_TOKEN"'
_HANDLER = """
import logging, sys
from replicad.logging import AuditHandler
logger = logging.Logger("bench")
logger.addHandler(AuditHandler(spool="spool"))
for line in sys.stdin:
    logger.warning(line.rstrip())
logging.shutdown()
"""
_PAGING = """
import json, os, urllib.request
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
opener.addheaders = [("Authorization", "Bearer " + os.environ["AUTH_TOKEN"])]
page = {"has_more": True, "next_offset": 0}
while page["has_more"]:
    query = f"stream={os.environ['REPLICAD_STREAM']}&limit=1000&from={page['next_offset']}"
    page = json.load(opener.open(f"{os.environ['GATEWAY']}/v1/records?{query}"))
"""


class Shipper(NamedTuple):
    path: str  # with a query string
    content_type: str
    body_of: Callable[[list[str]], str]  # from JSON events


def _otlp(events: list[str]) -> str:
    records = [{"timeUnixNano": "1780012800000000000", "body": {"stringValue": event}} for event in events]
    return json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]})


def _kubernetes(events: list[str]) -> str:
    items = ",".join(event.replace('"id"', '"auditID"', 1) for event in events)
    return f'{{"kind":"EventList","items":[{items}]}}'


def _journal(events: list[str]) -> str:
    head = "__REALTIME_TIMESTAMP=1780012800000000\n_HOSTNAME=web-1\nSYSLOG_IDENTIFIER=shop"
    return "".join(f"__CURSOR=s={json.loads(event)['id']}\n{head}\nMESSAGE={event}\n\n" for event in events)


def _hec(events: list[str]) -> str:
    return "".join(f'{{"time":1780012800,"event":{event}}}' for event in events)


SHIPPERS = {
    "/v1/batch": Shipper("/v1/batch?id=/id&", "application/x-ndjson", "\n".join),
    "Splunk HEC": Shipper("/services/collector/event?", "application/json", _hec),
    "OTLP": Shipper("/v1/logs?", "application/json", _otlp),
    "Kubernetes": Shipper("/v1/kubernetes?", "application/json", _kubernetes),
    "journal": Shipper("/upload?", "application/vnd.fdo.journal", _journal),
}
#: Shell commands that post the file `events`. The last one fills the stream that READERS read.
WRITERS = {
    "logging handler": 'python -c "$HANDLER" <events',
    "post --lines": "replicad-cli post --lines <events",
}
READERS = {
    "list": "replicad-cli list",
    "list --output json": "replicad-cli list --output json",
    "list --output csv": "replicad-cli list --output csv",
    "list --fields": "replicad-cli list --fields user,verb,ip",
    "list --output evidence": "replicad-cli list --output evidence",
    "HTTP paging": 'python -c "$PAGING"',
    "tail": "mkfifo pipe; replicad-cli tail --from 0 >pipe & head -n $COUNT pipe; kill $! && wait; rm pipe",
    "consume": "replicad-cli consume $REPLICAD_STREAM --stream $REPLICAD_STREAM --once --exec cat",
    "erase --dry-run": "replicad-cli erase decision:allow --stream $REPLICAD_STREAM --dry-run",
}
BASELINES = {"jq, whole events": "jq -c . events", "jq, three fields": "jq -r '[.user, .verb, .ip] | @tsv' events"}


def _children(pid: int) -> list[int]:
    return [int(child) for file in Path(f"/proc/{pid}/task").glob("*/children") for child in file.read_text().split()]


def _cpu_s(pid: int, *, with_children: bool = False) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    own_s = sum(map(int, fields[11 : 15 if with_children else 13])) / os.sysconf("SC_CLK_TCK")
    return own_s + (sum(map(_cpu_s, _children(pid))) if with_children else 0)


class Meter:
    """Runs shell commands against the node and its gateway."""

    def __init__(self, rig: Rig, directory: Path, gateway: str) -> None:
        assert rig.cluster is not None
        self._rig = rig
        self._directory = directory
        self._node_pid = rig.cluster.running()[rig.cluster.master.name]
        [self._gateway_pid] = set(_children(os.getpid())) - {self._node_pid}
        self._env = os.environ | rig.cluster.client_env()
        self._env |= {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "GATEWAY": f"http://{gateway}"}
        self._env |= {"HANDLER": _HANDLER, "PAGING": _PAGING}

    def measure(self, count: int) -> Iterator[tuple[str, list[float]]]:
        """Yield each interface's CPU time per record in the client, the gateway and the node, in microseconds."""
        events = [payload_of(event).decode() for event in new_events(count)]
        (self._directory / "events").write_text("".join(f"{event}\n" for event in events))
        writers = {name: self._shipping(name, events) for name in SHIPPERS} | WRITERS
        streams = [f"in-{number}-{count}" for number in range(len(writers))]
        for stream, (name, command) in zip(streams, writers.items(), strict=True):
            used = self._run(command, stream, count, is_read=False)
            stored = asyncio.run(self._indexed_count(stream))
            if stored != count:
                sys.exit(f"{name} stored {stored} of {count} records")
            yield name, used
        read = partial(self._run, stream=streams[-1], count=count, is_read=True)
        read("replicad-cli consumers add $REPLICAD_STREAM --from start")
        for name, command in (READERS | (BASELINES if shutil.which("jq") else {})).items():
            yield name, read(command)

    def _shipping(self, name: str, events: list[str]) -> str:
        """Write a shipper's requests to files, and return the command that sends them."""
        shipper = SHIPPERS[name]
        directory = Path(tempfile.mkdtemp(dir=self._directory))
        for start in range(0, len(events), BATCH_EVENTS):
            (directory / str(start)).write_text(shipper.body_of(events[start : start + BATCH_EVENTS]))
        send = f'{_CURL} --header "Content-Type: {shipper.content_type}" --data-binary @$file'
        return f'for file in {directory.name}/*; do {send} "$GATEWAY{shipper.path}stream=$REPLICAD_STREAM"; done'

    def _run(self, command: str, stream: str, count: int, *, is_read: bool) -> list[float]:
        def used_s() -> tuple[float, float, float]:
            finished = resource.getrusage(resource.RUSAGE_CHILDREN)
            node_s = _cpu_s(self._node_pid, with_children=is_read)
            return finished.ru_utime + finished.ru_stime, _cpu_s(self._gateway_pid), node_s

        env = self._env | {"REPLICAD_STREAM": stream, "COUNT": str(count)}
        before_s = used_s()
        ran = subprocess.run(
            ["sh", "-ec", command],
            cwd=self._directory,
            env=env,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            check=False,
        )
        if ran.returncode:
            sys.exit(f"`{command}` failed: {ran.stderr.decode()}")
        return [(after - before) / count * 1e6 for before, after in zip(before_s, used_s(), strict=True)]

    async def _indexed_count(self, stream: str) -> int:
        async with self._rig.client() as client:
            await self._rig.wait_for_index(client)
            return (await client.count(stream=stream)).total


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks interfaces", description=__doc__.split("\n\n")[1])
    parser.add_argument("--records", type=int, default=3000, help="the smaller size (default: %(default)s)")
    parser.add_argument("--dir", type=Path, default=DEFAULT_DIR, help="data directory (default: %(default)s)")
    options = parser.parse_args(argv)
    with (
        tempfile.TemporaryDirectory(dir=options.dir, prefix="replicad-interfaces-") as directory,
        DevCluster(create(Path(directory, "cluster"), ports=free_ports(1))) as cluster,
    ):
        cluster.start()
        rig = Rig((cluster.master.address,), cluster.layout.token, cluster, "", ("", "", ""))
        with rig.gateway() as (gateway, _):
            meter = Meter(rig, Path(directory), gateway)
            print(f"{'CPU µs per record':24}{'RECORDS':>8}{'CLIENT':>8}{'GATEWAY':>8}{'NODE':>8}{'TOTAL':>8}")
            for count in (options.records, GROWTH * options.records):
                for name, used in meter.measure(count):
                    print(f"{name:24}{count:8}" + "".join(f"{part:8.0f}" for part in (*used, sum(used))), flush=True)
