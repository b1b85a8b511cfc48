"""Time the playbooks against those of the previous release, by turns: ``python -m benchmarks.deploy``. Needs root.

Run ``make molecule`` and ``packaging/build-previous.sh`` first. Each release gets four hosts with Debian 12, its
own packages, and pipelining. A round deploys three nodes, deploys again without a change, and adds the fourth.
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
NUMBER = 19  # of the hosts' network; the Molecule scenarios begin at 20
HOSTS = {f"time-{number}": f"198.18.{NUMBER}.{10 + number}" for number in (1, 2, 3, 4)}
SSH = "-o ControlMaster=auto -o ControlPersist=60s -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=no"


def play(lab: Path, collections: Path, debs: Path, nodes: int, *arguments: str) -> tuple[float, int]:
    """Return the seconds and the number of tasks of a playbook on a cluster of so many nodes."""
    first, *others = [(name, {"ansible_host": address}) for name, address in HOSTS.items()][:nodes]
    variables = {"ansible_ssh_private_key_file": str(lab / "id"), "replicad_deb_dir": str(debs)}
    variables |= {"ansible_user": "root", "ansible_python_interpreter": "/usr/bin/python3"}
    groups = {"replicad_master": {"hosts": dict([first])}, "replicad_workers": {"hosts": dict(others)}}
    (lab / "hosts.json").write_text(json.dumps({"replicad": {"vars": variables, "children": groups}}))
    env = {"ANSIBLE_COLLECTIONS_PATH": str(collections), "ANSIBLE_PIPELINING": "true", "ANSIBLE_SSH_ARGS": SSH}
    env["ANSIBLE_SSH_CONTROL_PATH_DIR"] = str(lab)
    command = [str(ROOT / ".venv-ansible/bin/ansible-playbook"), "-i", str(lab / "hosts.json"), *arguments]
    began = time.monotonic()
    done = subprocess.run(command, env=os.environ | env, input="", capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(done.stdout[-4000:] + done.stderr)
    return time.monotonic() - began, done.stdout.count("\nTASK [")


def one_round(lab: Path, collections: Path, debs: Path) -> dict[str, tuple[float, int]]:
    hosts = {name: {"address": address, "release": "bookworm"} for name, address in HOSTS.items()}
    try:
        labctl.create(lab, json.dumps({"number": NUMBER, "hosts": hosts}))
        found = {
            "first deploy": play(lab, collections, debs, 3, "replicad.cluster.deploy"),
            "deploy without a change": play(lab, collections, debs, 3, "replicad.cluster.deploy"),
            "add_worker": play(lab, collections, debs, 4, "replicad.cluster.add_worker", "-e", "worker=time-4"),
        }
        if (collections / "ansible_collections/replicad/cluster/playbooks/tokens.yml").exists():
            tokens = {"replicad_tokens": [{"name": "shop", "roles": ["writer"], "hash": f"sha256:{'0' * 64}"}]}
            found["tokens"] = play(lab, collections, debs, 4, "replicad.cluster.tokens", "-e", json.dumps(tokens))
        return found
    finally:
        labctl.destroy(lab)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    rounds = parser.parse_args().rounds
    commit = subprocess.check_output([ROOT / "packaging/previous-release.sh"], text=True).strip()
    with tempfile.TemporaryDirectory() as name:
        work, ratios = Path(name), dict[str, list[float]]()
        source = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
        subprocess.run(["tar", "--extract"], input=source, cwd=work, check=True)
        for _ in range(rounds):
            before = one_round(work / "lab", work / ".config", ROOT / "build/deb-previous")
            for step, (seconds, tasks) in one_round(work / "lab", ROOT / ".config", ROOT / "build/deb").items():
                line = f"{step}: {seconds:.1f} s and {tasks} tasks"
                if step in before:
                    ratios.setdefault(step, []).append(seconds / before[step][0])
                    line += f"; before {before[step][0]:.1f} s and {before[step][1]} tasks"
                print(line, flush=True)
    for step, values in ratios.items():
        print(f"{step}: {statistics.median(values):.2f} of the time before")


if __name__ == "__main__":
    main()
