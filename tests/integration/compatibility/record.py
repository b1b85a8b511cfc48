"""Record the files of a release, which test_releases.py then reads with every later release.

    PYTHONPATH=CHECKOUT .venv/bin/python tests/integration/compatibility/record.py

The nodes, the commands and tests.support all come from CHECKOUT, so that release itself writes every file. The result
is tests/vectors/release-X.Y/cluster.tar.gz. Its private keys protect nothing else. It contains:

    cluster/      the configs, keys and data directories of three nodes, the last of which was killed
    archive/      the whole log, including the records that retention has deleted
    early.*       a policy, backup, receipt and evidence file from before the key rotation and the erasure
    final.*       the same at the end, and the output of `list` and `consumers`
    auditor.*     the state of `checkpoint --state`
    erasure.*     the saved order and, since 0.7, its key
    team.key      the key of the encrypted record
    tsa.pem       since 0.7, the root certificate of the timestamp authority
"""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
import tarfile
import tempfile
from contextlib import chdir
from pathlib import Path

import yaml

import replicad
from replicad.dev import DevCluster
from replicad.dev.status import status_of
from tests.support.commandline import CommandLine
from tests.support.nodes import PATIENT, edit_config, reload, running_cluster
from tests.support.waiting import eventually_true

RELEASE = ".".join(replicad.__version__.split(".")[:2])
VECTORS = Path(__file__).resolve().parents[2] / "vectors"
SECRET = "4111000011110000"
#: Scales `keep: 1d` down to two seconds.
TUNING = {
    "retention_ms_per_s": 2000 / 86_400,
    "retention_mark_s": 1.0,
    "retention_propose_s": 1.0,
    "retention_settle_s": 0.0,
}


class Recording:
    """The steps in the life of the recorded cluster. They write to the current directory."""

    def __init__(self, cluster: DevCluster) -> None:
        self._cluster = cluster
        self._cli = CommandLine.of(cluster)
        self._erasure_options: list[str] = []

    def run(self, *arguments: str, stdin: bytes | None = None) -> str:
        result = self._cli.run(*arguments, stdin=stdin)
        assert result.code == 0, result
        return result.out

    def configure(self, **settings: object) -> None:
        for node in self._cluster.nodes:
            edit_config(node, **settings)
        asyncio.run(reload(self._cluster, *self._cluster.running()))

    def wait_until(self, status_field: str, *, at_least: int) -> None:
        def is_reached() -> bool:
            statuses = [status_of(self._cluster.layout, node) for node in self._cluster.nodes]
            return all(getattr(status, status_field) >= at_least for status in statuses)

        eventually_true(is_reached, what=f"{status_field} is at least {at_least} on all nodes")

    def archive(self) -> None:
        command = [sys.executable, "-m", "replicad.cli.archive", "run", "--once", "archive", *self._erasure_options]
        subprocess.run(command, env=self._cli.env, check=True)

    def expire_a_record(self) -> None:
        [expired] = self._cli.objects("post", "--id", "expired", "only in the archive")
        self.run("consumers", "add", "archive", "--from", "start")
        self.archive()
        self.configure(retention={"keep": "1d", "wait_for": ["archive"]})

        def is_deleted() -> bool:
            self.archive()  # approves the deletion
            return status_of(self._cluster.layout, self._cluster.master).begin > int(expired["offset"])

        eventually_true(is_deleted, what="the record has been deleted")
        self.configure(retention={"keep": "30y"})
        self.wait_until("begin", at_least=expired["offset"] + 1)

    def post_records(self) -> None:
        self.run("keys", "generate-fernet", "--out", "team.key")
        self.run("post", "--id", "order-17", "--header", "actor=anna", '{"action": "refund", "city": "Köln"}')
        self.run("post", "--id", "binary", stdin=bytes(range(256)))
        self.run("post", "--id", "invoice", "--stream", "billing", '{"action": "refund"}')
        self.run("post", "--id", "encrypted", "--encrypt", "--fernet-key-file", "team.key", "between us")
        self.run("post", "--id", "secret", "--header", f"card={SECRET}", f"card {SECRET}")
        self.run("post", "--lines", stdin=b"".join(b"line %d\n" % number for number in range(300)))  # several blocks
        self.run("consumers", "add", "reports", "--from", "end")

    def export(self, name: str) -> None:
        self.archive()
        Path(f"{name}.policy").write_text(self.run("policy"))
        Path(f"{name}.tlog-proof").write_text(self.run("receipt", "order-17", "--payload-out", f"{name}.payload"))
        Path(f"{name}.evidence").write_text(self.run("list", "action:refund", "--output", "evidence"))
        config = f"--config={self._cluster.master.config_file}"
        self.run("backup", config, f"--out={name}.backup", f"--checkpoint-out={name}.checkpoint")

    def rotate_key(self) -> None:
        config_file = self._cluster.master.config_file
        for step in ("prepare", "activate", "retire"):
            [keys] = self._cli.objects("keys", "rotate", step, f"--config={config_file}")
            nodes = yaml.safe_load(config_file.read_text())["nodes"]
            nodes[0]["public_key"] = keys["public_key"]
            nodes[0]["former_keys"] = keys["former_keys"]
            self.configure(nodes=nodes)
            self.run("post", "--write-concern", "all", f"after {step}")

    def erase(self) -> None:
        erase = ["erase", SECRET, "--reason", "request 17", "--yes"]
        if RELEASE == "0.6":
            self.run(*erase, "--file", "erasure.orders")
            self.configure(erasures_file="../../erasure.orders")
            self._erasure_options = ["--erasures", "erasure.orders"]
        else:
            [key] = self._cli.objects("keys", "generate-erasure", "--out", "erasure.key")
            self.configure(erasure_keys=[key["public_key"]])
            self.run(*erase, "--signing-key", "erasure.key")
            self._erasure_options = ["--erasure-key", key["public_key"]]
        self.wait_until("erasures_finished", at_least=1)

    def timestamp(self) -> None:
        """Enable outside timestamps until the next token is in the log."""
        if RELEASE == "0.6":
            return
        from tests.support.authority import running_authority  # noqa: PLC0415 - not in release 0.6

        def tokens() -> str:
            return self.run("list", "--header", "replicad:type=timestamp", "--output", "json")

        before = tokens()
        with running_authority(Path("authority").absolute()) as authority:
            shutil.copy(authority.root_file, "tsa.pem")
            self.configure(timestamps={"urls": [authority.url], "ca_file": "../../tsa.pem"})
            eventually_true(lambda: tokens() != before, what="a new timestamp")
            self.configure(timestamps=None)


def record() -> None:
    """Write all files to the current directory."""
    tuning = TUNING if RELEASE == "0.6" else TUNING | {"timestamp_every_s": 2.0}
    with running_cluster(Path("cluster"), settings={**PATIENT, "tuning": tuning}) as cluster:
        recording = Recording(cluster)
        recording.expire_a_record()
        recording.timestamp()
        recording.post_records()
        recording.export("early")
        recording.rotate_key()
        recording.erase()
        recording.timestamp()
        recording.export("final")
        recording.run("checkpoint", "--policy=final.policy", "--state=auditor.state", "--keep=1d", "--erased=1")
        Path("final.records").write_text(recording.run("list", "--include-system", "--output", "json"))
        Path("final.consumers").write_text(recording.run("consumers", "--output", "json"))
        cluster.kill("node-3")  # leaves a write-ahead log to recover


def _without_local_details(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    if Path(member.name).name in ("log", "tuning.json", "authority"):
        return None
    return member.replace(uid=0, gid=0, uname="", gname="", deep=False)


def main() -> None:
    fixture = VECTORS / f"release-{RELEASE}" / "cluster.tar.gz"
    if fixture.exists():
        raise SystemExit(f"{fixture} exists. Delete it only if {RELEASE} has not been released yet")
    with tempfile.TemporaryDirectory() as directory, chdir(directory):
        record()
        fixture.parent.mkdir(exist_ok=True)
        with tarfile.open(fixture, "w:gz") as tar:
            tar.add(".", filter=_without_local_details)
    print(f"recorded {fixture}")


if __name__ == "__main__":
    main()
