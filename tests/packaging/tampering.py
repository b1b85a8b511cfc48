"""Operate, and then attack, the cluster that the tutorial has deployed. test_collection.py runs these steps."""

from __future__ import annotations

import json
import re
import shutil
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import yaml

from replicad.dev import DevNode
from replicad.storage.sqlite.batches import batches_from
from tests.integration.proofs.forging import rewrite
from tests.packaging.lab import Host, Lab, properties
from tests.packaging.user import readme_command, run
from tests.support.prometheus import Prometheus, running_prometheus
from tests.support.waiting import eventually_true

NODES = ("node-1", "node-2", "node-3")
CHECK = "replicad-checkpoint.service"
POLICY = "/etc/replicad-checkpoint/policy"
STATE = "/var/lib/replicad-checkpoint/checkpoint"
DATABASE = "var/lib/replicad/log.db"


@dataclass
class Deployment:
    """The tutorial's hosts and workstation. ``setup`` contains the commands that prepare a new terminal."""

    lab: Lab
    clone: Path
    setup: str

    @property
    def auditor(self) -> Host:
        return self.lab.hosts["audit-1"]

    def run(self, command: str, *, code: int = 0) -> str:
        return run(f"{self.setup}\ncode=0; {command} || code=$?; test $code = {code}", self.clone)

    def playbook(self, arguments: str, *, code: int = 0) -> str:
        return self.run(f"ansible-playbook replicad.cluster.{arguments}", code=code)

    def master(self) -> dict[str, Any]:
        """Return the master's status, or {} during an election."""
        lines = self.run("replicad-cli status --output json 2>/dev/null || true").splitlines()
        return next((row for row in map(json.loads, lines) if row["role"] == "master"), {})

    def timestamp_after(self, time_s: float) -> float:
        """Wait for a newer timestamp and return its time."""

        def newer() -> float | None:
            newest_s = (self.master().get("timestamp_ms") or 0) / 1000
            return newest_s if newest_s > time_s else None

        return eventually_true(newer, what="an outside timestamp")

    def force_timestamp(self) -> float:
        """A new master requests a timestamp at once. The packaged node's interval cannot be shortened."""
        now_s = time.time()
        self.run("replicad-cli switchover --timeout 60s")
        return self.timestamp_after(now_s)

    def audit(self) -> int:
        """Run the auditor's check without waiting for the timer, and return its exit code."""
        self.auditor.ssh(f"systemctl restart {CHECK}", check=False)
        return int(properties(self.auditor, CHECK)["ExecMainStatus"])


def redeploy_with_monitoring_and_proxy(site: Deployment, authority_url: str) -> list[object]:
    """Deploy while the auditor host is down, and return the Prometheus jobs that the playbook prints."""
    inventory = yaml.safe_load((site.clone / "hosts.yml").read_text())
    inventory["all"]["vars"] |= {
        "replicad_metrics_listen_address": "{{ ansible_host }}",
        "replicad_tokens": [{"name": "prometheus", "roles": ["monitor"], "token": "p" * 32}],
        # The authority ignores the request's path, so it can pose as the proxy for a name that does not resolve.
        "replicad_timestamp_urls": ["http://tsa.invalid"],
        "replicad_timestamp_proxy": authority_url,
    }
    del inventory["replicad_archivers"]  # the tutorial uses the auditor host for both
    scraper = {
        "ansible_connection": "local",
        "replicad_prometheus_dir": str(site.clone.parent / "scraper"),
        "replicad_prometheus_group": "root",
        "replicad_prometheus_service": "",
    }
    inventory["replicad_scrapers"] = {"hosts": {"scraper": scraper}}
    (site.clone / "hosts.yml").write_text(yaml.safe_dump(inventory))
    site.auditor.shut_down()
    output = site.playbook("deploy")
    site.auditor.boot(site.lab.bridge)
    [snippet] = re.findall(r"^scrape_configs:\n(?: .*\n)+", output, re.MULTILINE)
    return list(yaml.safe_load(snippet)["scrape_configs"])


def check_key_rotation(site: Deployment) -> None:
    """Only the documented step replaces the policy, and it continues from the saved checkpoint."""
    step = readme_command("ansible-playbook replicad.cluster.auditors -e", page="docs/operate/fleet.md")
    policy = site.auditor.output(f"cat {POLICY}")
    assert "replicad_auditor_accept=policy" in site.playbook("rotate_keys")
    assert site.audit() == 14
    state = site.auditor.output(f"cat {STATE}")

    (site.clone / "fleet/auditor.token").unlink()  # the same run rotates the token
    assert "replicad_auditor_accept=policy" in site.playbook("auditors", code=2)
    assert site.auditor.output(f"cat {POLICY}") == policy
    assert site.auditor.output(f"cat {STATE}") == state

    site.run(step)
    assert site.auditor.output(f"cat {POLICY}.*") == policy
    assert f"saved checkpoint of size {state.splitlines()[1]};" in site.auditor.output(f"journalctl -u {CHECK}")


@contextmanager
def monitoring(directory: Path, jobs: list[object]) -> Iterator[Prometheus]:
    """Run Prometheus, and wait until it scrapes the nodes, the gateway and the auditor host."""
    directory.mkdir()
    with running_prometheus(directory, {}, scrape_configs=jobs) as prometheus:
        eventually_true(lambda: len(prometheus.query("up == 1")) == len(NODES) + 2, what="all targets")
        yield prometheus


def wait_for_auditor_alerts(prometheus: Prometheus, *names: str) -> None:
    def differences() -> set[str]:
        alerts = prometheus.query('ALERTS{job=~".*-auditors", alertstate="firing"}')
        return {alert["metric"]["alertname"] for alert in alerts} ^ set(names)

    prometheus.wait_for_none(differences)


def check_silence_alert(site: Deployment, prometheus: Prometheus) -> None:
    site.auditor.ssh("systemctl disable --now replicad-checkpoint.timer")
    wait_for_auditor_alerts(prometheus, "ReplicadAuditorSilent")
    site.auditor.ssh("systemctl enable --now replicad-checkpoint.timer")
    wait_for_auditor_alerts(prometheus)


def check_rewrite_is_caught(site: Deployment, prometheus: Prometheus) -> None:
    """Change a payment with the master's key, and discard the later timestamps that would contradict it."""
    before_s = site.force_timestamp()
    offset = json.loads(site.run("replicad-cli post --write-concern all --output json 'pay 100 EUR'"))["offset"]
    paid_s = time.time()
    max_gap_s = round(site.force_timestamp() - before_s) + 5
    period = f"--since {before_s + 0.01:.3f} --until {paid_s:.3f} --max-gap {max_gap_s}s"
    verify = f"replicad-cli verify-period --tsa-ca tsa.pem {period}"
    site.run(verify)
    assert site.audit() == 0
    wait_for_auditor_alerts(prometheus)
    state = site.auditor.output(f"cat {STATE}")
    site.run("replicad-cli policy >log.policy")

    for name in NODES:
        site.lab.hosts[name].ssh("systemctl stop replicad")
    _rewrite_all_copies(site.lab, offset)
    eventually_true(lambda: time.time() > before_s + max_gap_s, what="the end of --max-gap")
    restarted_s = time.time()
    for name in NODES:
        site.lab.hosts[name].ssh("systemctl start replicad")
    site.timestamp_after(restarted_s)
    site.run(f"seq {int(state.splitlines()[1]) - offset} | replicad-cli post --lines")  # so that the log is no shorter

    site.run(f"replicad-cli receipt --offset {offset} --policy log.policy --payload-out entry.forged")
    assert (site.clone / "entry.forged").read_text() == "pay 900 EUR", "the nodes cosign the forgery"
    assert "unprotected: " in site.run(verify, code=17)
    assert site.audit() == 10
    wait_for_auditor_alerts(prometheus, "ReplicadAuditorCheckFailed")

    evidence = site.auditor.output(f"cat {STATE} {STATE}.refused")
    site.playbook("auditors -e replicad_auditor_accept=policy,keep,erased", code=2)
    assert site.auditor.output(f"cat {STATE} {STATE}.refused") == evidence


def _rewrite_all_copies(lab: Lab, offset: int) -> None:
    """Forge the batch that contains ``offset``, and end the log there."""
    with TemporaryDirectory() as directory:
        file = Path(shutil.copy(lab.hosts[NODES[-1]].root / DATABASE, directory))
        with closing(sqlite3.connect(file)) as database:
            batch, *later = (batch for batch in batches_from(database, 0) if batch.end > offset)
        shutil.copy(lab.hosts[batch.signer].root / "etc/replicad/node.key", file.with_name("key"))
        forger = DevNode(batch.signer, "master", "", Path(directory))
        rewrite(file, drop=len(later), forger=forger, start=batch.first_offset)
        for name in NODES:
            with closing(sqlite3.connect(file)) as database, database:
                database.execute("UPDATE meta SET value = ? WHERE key = 'node'", (name,))
            shutil.copyfile(file, lab.hosts[name].root / DATABASE)
