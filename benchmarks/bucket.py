"""``python -m benchmarks bucket``: time the first import of many small CloudTrail objects, and a run with nothing new.

Requires MinIO from scripts/install_engines.sh. The baseline is the previous release's ``replicad-cli import`` on a
tenth of the files, from a directory. Both use this release's nodes and gateway, and alternate.
"""

from __future__ import annotations

import argparse
import gzip
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path

from benchmarks.compare import checkout
from benchmarks.mixed_events import mixed_events
from benchmarks.rig import own_rig
from tests.support.log_files import trail_key
from tests.third_party.archive.minio import running_minio

ROOT = Path(__file__).resolve().parents[1]
EVENTS_PER_OBJECT = 3
BASELINE_SHARE = 10


def trail(objects: int) -> Iterator[tuple[str, bytes]]:
    """Yield the keys and content of a year's files from two accounts and four regions."""
    events = (event for event in mixed_events() if "eventID" in event)
    today = datetime.now(UTC).date()
    for number in range(objects):
        day = today - timedelta(days=number * 365 // objects)
        key = trail_key(day, str(number), account=f"{number % 2:012}", region=f"region-{number // 2 % 4}")
        yield key, gzip.compress(json.dumps({"Records": list(islice(events, EVENTS_PER_OBJECT))}).encode())


def timed_import(source_tree: Path, env: Mapping[str, str], *arguments: str) -> float:
    command = [sys.executable, "-m", "replicad.cli", "import", *arguments]
    started_at = time.monotonic()
    subprocess.run(command, env={**os.environ, **env}, cwd=source_tree, stdout=subprocess.DEVNULL, check=True)
    return time.monotonic() - started_at


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks bucket", description=__doc__.split("\n\n")[1])
    parser.add_argument("--objects", type=int, default=20_000, help="number of objects (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (default: %(default)s)")
    options = parser.parse_args(argv)
    commit = subprocess.check_output([ROOT / "packaging/previous-release.sh"], text=True).strip()
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as name,
        running_minio(Path(name, "minio")) as minio,
        checkout(commit) as previous,
        own_rig(Path(name)) as rig,
        rig.gateway() as (address, token),
    ):
        files = Path(name, "files")
        minio.s3.create_bucket(Bucket="trail")
        for number, (key, content) in enumerate(trail(options.objects)):
            minio.s3.put_object(Bucket="trail", Key=key, Body=content)
            if number % BASELINE_SHARE == 0:
                (files / key).parent.mkdir(parents=True, exist_ok=True)
                (files / key).write_bytes(content)
        env = {**minio.env, "REPLICAD_HTTP": f"http://{address}", "AUTH_TOKEN": token}
        ratios = []
        for number in range(options.rounds):
            old = (f"--stream=old-{number}", "--each=/Records", "--id=/eventID", str(files))
            new = (f"--stream=new-{number}", f"--state={name}/state-{number}", "--modified-since=7d", "s3://trail")
            before_ms = 1000 * timed_import(previous, env, *old) * BASELINE_SHARE / options.objects
            first_ms = 1000 * timed_import(ROOT, env, *new) / options.objects
            routine_s = timed_import(ROOT, env, *new)
            ratios.append(before_ms / first_ms)
            print(f"{first_ms:.2f} ms per object; previous release: {before_ms:.2f} ms; routine run: {routine_s:.1f} s")
    print(f"first import: {statistics.median(ratios):.2f} x the previous release's speed")
