"""``python -m benchmarks evidence``: compare an evidence file with one receipt per record.

Post W9 events to a three-node cluster, then export and verify them with replicad-cli, at two sizes.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path

import replicad.client  # noqa: F401 - must be imported before gRPC
from benchmarks.command import DEFAULT_DIR
from benchmarks.events import new_events
from replicad.client import Client, Posted
from replicad.dev import DevCluster, create, free_ports

GROWTH = 5  # the second export is this many times larger
_LOOP = """
for offset in {offsets}; do
    replicad-cli receipt --offset $offset --payload-out payload >receipt
    replicad-cli verify-receipt receipt --policy policy --payload payload
done
"""

STEP = 100_000  # events generated at a time
#: A child process inherits its parent's peak memory figure, so commands are launched from this small wrapper.
MEASURED = (
    "import resource, subprocess, sys; subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL);"
    "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss >> 10)"
)


def post(client: Client, count: int) -> None:
    for first in range(0, count, STEP):
        for results in client.post_many(new_events(min(STEP, count - first))):
            assert all(isinstance(result, Posted) for result in results), results


def measure(script: str, directory: str, env: Mapping[str, str]) -> tuple[float, int]:
    """Run a shell script and return the elapsed seconds and the peak RSS of its largest process in MiB."""
    command = [sys.executable, "-c", MEASURED, "sh", "-ec", script]
    started_at = time.perf_counter()
    peak_mib = int(subprocess.check_output(command, cwd=directory, env=env))
    return time.perf_counter() - started_at, peak_mib


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks evidence", description=__doc__.split("\n\n")[1])
    parser.add_argument("--records", type=int, default=10_000, help="size of the first export (default: %(default)s)")
    parser.add_argument("--loop", type=int, default=100, help="records in the shell loop (default: %(default)s)")
    parser.add_argument("--dir", type=Path, default=DEFAULT_DIR, help="data directory (default: %(default)s)")
    options = parser.parse_args(argv)
    with (
        tempfile.TemporaryDirectory(dir=options.dir, prefix="replicad-evidence-") as directory,
        DevCluster(create(Path(directory, "cluster"), ports=free_ports(3))) as cluster,
    ):
        cluster.start()
        env = os.environ | cluster.client_env() | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        with Client(env["REPLICAD_ADDRESS"], token=env["AUTH_TOKEN"], ca="", timeout_s=120) as client:
            post(client, GROWTH * options.records)
            Path(directory, "policy").write_text(client.policy())
            offsets = [str(record.offset) for record in client.list(limit=options.loop)]
        loop_s, _ = measure(_LOOP.format(offsets=" ".join(offsets)), directory, env)
        print(f"shell loop: {len(offsets)} records in {loop_s:.1f} s")
        for count in (options.records, GROWTH * options.records):
            export = f"replicad-cli list --limit {count} --output evidence >evidence"
            verify = f"replicad-cli verify-receipt evidence --policy policy | grep '^verified: {count} record'"
            export_s, export_mib = measure(export, directory, env)
            verify_s, verify_mib = measure(verify, directory, env)
            speedup = loop_s / len(offsets) * count / (export_s + verify_s)
            print(
                f"{count} records: export {export_s:.1f} s, {export_mib} MiB; "
                f"verify {verify_s:.1f} s, {verify_mib} MiB; {speedup:.0f} times faster than the loop"
            )
