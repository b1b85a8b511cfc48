"""``python -m benchmarks deploy``: compare playbook run times with the previous release.

Requires root; run ``make molecule`` and ``packaging/build-previous.sh`` first. The two releases alternate, each using
its own packages on four Debian 12 hosts with pipelining enabled. A round deploys three nodes, repeats the deployment
without changes, and then adds a fourth node.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from tests.packaging import labctl

ROOT = Path(__file__).resolve().parents[1]
NUMBER = 19  # subnet number for the hosts; the Molecule scenarios use 20 and up
HOSTS = {f"time-{number}": f"198.18.{NUMBER}.{10 + number}" for number in (1, 2, 3, 4)}
SSH = "-o ControlMaster=auto -o ControlPersist=60s -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=no"


def play(lab: Path, collections: Path, debs: Path, nodes: int, *arguments: str) -> tuple[float, int]:
    """Run a playbook against ``nodes`` hosts and return the elapsed seconds and the task count."""
    first, *others = [(name, {"ansible_host": address}) for name, address in HOSTS.items()][:nodes]
    variables = {"ansible_ssh_private_key_file": str(lab / "id"), "replicad_deb_dir": str(debs)}
    variables |= {"ansible_user": "root", "ansible_python_interpreter": "/usr/bin/python3"}
    groups = {"replicad_master": {"hosts": dict([first])}, "replicad_workers": {"hosts": dict(others)}}
    (lab / "hosts.json").write_text(json.dumps({"replicad": {"vars": variables, "children": groups}}))
    env = {"ANSIBLE_COLLECTIONS_PATH": str(collections), "ANSIBLE_PIPELINING": "true", "ANSIBLE_SSH_ARGS": SSH}
    env["ANSIBLE_SSH_CONTROL_PATH_DIR"] = str(lab)
    env["ANSIBLE_STDOUT_CALLBACK"] = "default"  # the clone's callback does not print the tasks that we count
    command = [str(ROOT / ".venv-ansible/bin/ansible-playbook"), "-i", str(lab / "hosts.json"), *arguments]
    started_at = time.monotonic()
    done = subprocess.run(command, env=os.environ | env, input="", capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(done.stdout[-4000:] + done.stderr)
    return time.monotonic() - started_at, done.stdout.count("\nTASK [")


def one_round(lab: Path, collections: Path, debs: Path) -> dict[str, tuple[float, int]]:
    hosts = {name: {"address": address, "release": "bookworm"} for name, address in HOSTS.items()}
    addition = ["replicad.cluster.deploy"]
    if (collections / "ansible_collections/replicad/cluster/playbooks/add_worker.yml").exists():  # until 0.8
        addition = ["replicad.cluster.add_worker", "-e", "worker=time-4"]
    tokens = {"replicad_tokens": [{"name": "shop", "roles": ["writer"], "hash": f"sha256:{'0' * 64}"}]}
    try:
        labctl.create(lab, json.dumps({"number": NUMBER, "hosts": hosts}))
        return {
            "first deploy": play(lab, collections, debs, 3, "replicad.cluster.deploy"),
            "deploy without a change": play(lab, collections, debs, 3, "replicad.cluster.deploy"),
            "add a node": play(lab, collections, debs, 4, *addition),
            "tokens": play(lab, collections, debs, 4, "replicad.cluster.tokens", "-e", json.dumps(tokens)),
        }
    finally:
        labctl.destroy(lab)


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks deploy", description=__doc__.split("\n\n")[1])
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (default: %(default)s)")
    rounds = parser.parse_args(argv).rounds
    commit = subprocess.check_output([ROOT / "packaging/previous-release.sh"], text=True).strip()
    with tempfile.TemporaryDirectory() as name:
        work, ratios = Path(name), dict[str, list[float]]()
        source = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
        subprocess.run(["tar", "--extract"], input=source, cwd=work, check=True)
        for _ in range(rounds):
            before = one_round(work / "lab", work / ".config", ROOT / "build/deb-previous")
            for step, (seconds, tasks) in one_round(work / "lab", ROOT / ".config", ROOT / "build/deb").items():
                seconds_before, tasks_before = before[step]
                ratios.setdefault(step, []).append(seconds / seconds_before)
                previous = f"previous release: {seconds_before:.1f} s and {tasks_before} tasks"
                print(f"{step}: {seconds:.1f} s and {tasks} tasks; {previous}", flush=True)
    for step, values in ratios.items():
        print(f"{step}: {statistics.median(values):.2f} x the previous release's time")
