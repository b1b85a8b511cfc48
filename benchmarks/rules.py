"""``python -m benchmarks rules``: time a pass of 100 rules over a minute of new events.

The log is that of the search benchmark, on one node. Each pass is a new process, as with the timer.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from itertools import count
from pathlib import Path

from benchmarks.bucket import ROOT
from benchmarks.command import DEFAULT_DIR
from benchmarks.mixed_events import event_batch, json_text
from benchmarks.search.dataset import Dataset
from benchmarks.search.node import Node
from replicad.client import NewMessage
from replicad.dev import DevCluster, load
from replicad.rules.file import load_rules
from replicad.text.json_text import time_text
from tests.support.results import all_posted

RULES = 100
BATCHES = 2  # of 500 events per pass, which is more than the log's ten per second


def _rules() -> dict[str, object]:
    """Return the starter rules, and more in the style of Sigma's, of which each fifth is a threshold."""
    rules = dict(load_rules(ROOT / "replicad/rules/starter.yaml").definitions)
    for number in range(RULES - len(rules)):
        query = f"eventSource:iam.amazonaws.com eventName:(Delete{number} OR Attach{number}) NOT errorCode:*"
        threshold = {"query": f"errorCode:* awsRegion:*-{number % 3 + 1}", "by": ["user.name"], "above": 500}
        rules[f"rule-{number}"] = {"query": query} if number % 5 else threshold | {"within": "10m"}
    return rules


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks rules", description=__doc__.split("\n\n")[1])
    parser.add_argument("--events", type=int, default=1_000_000, help="size of the log (default: %(default)s)")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="reuse the data of `search --keep DIR`")
    parser.add_argument("--passes", type=int, default=7, help="number of passes (default: %(default)s)")
    options = parser.parse_args(argv)
    with tempfile.TemporaryDirectory(dir=DEFAULT_DIR) as name:
        work = Path(name)
        dataset = Dataset(options.keep or work, size=options.events)
        loaded = Node("replicad", source=ROOT, directory=dataset.directory / "replicad")
        loaded.load(dataset)
        node = loaded.copy_to(work / "copy")
        (work / "rules.yaml").write_text(json.dumps({"rules": _rules()}))
        command = [sys.executable, "-m", "replicad.cli", "rules", "run", str(work / "rules.yaml")]
        seconds = []
        peak_kib = 0
        batches = count(options.events)
        with node.running(), node.admin() as client:
            environment = os.environ | DevCluster(load(node.directory)).client_env()
            subprocess.run(command, env=environment, check=True, capture_output=True)
            for _ in range(options.passes):
                now = {"event_time": time_text(time.time_ns() // 10**6)}
                events = [json_text(event) for _ in range(BATCHES) for event in event_batch(next(batches))]
                all_posted(client.post_many((NewMessage(text, headers=now) for text in events), stream="tenant.0"))
                node.wait_for_index()
                started_at = time.monotonic()
                pid = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL).pid
                _, status, usage = os.wait4(pid, 0)
                assert status == 0, "the pass has failed"
                seconds.append(time.monotonic() - started_at)
                peak_kib = max(peak_kib, usage.ru_maxrss)
    print(f"{statistics.median(seconds):.2f} s per pass, at most {max(seconds):.2f} s and {peak_kib >> 10} MiB")
