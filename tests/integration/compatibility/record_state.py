"""Record what a release stores besides its log, which test_release_state.py then continues with every later release.

    PYTHONPATH=CHECKOUT .venv/bin/python tests/integration/compatibility/record_state.py

As in record.py, CHECKOUT writes every file. The result is tests/vectors/release-X.Y/state.tar.gz, which contains:

    cluster/         three nodes, the first of which has a quarantine entry
    once/            files that a one-time import has stored
    scheduled/       a file that a scheduled import has stored, whose state is in import-state/
    spool/           a logging handler's spool with an unsent record
    bundles/         the bundle of a new host
    rules.yaml       since 0.10, a rule that has raised one acknowledged and one open alert
    final.records    the output of `list`
"""

import gzip
import subprocess
import sys
import tarfile
import tempfile
from contextlib import chdir
from pathlib import Path

import replicad
from tests.support.commandline import CommandLine
from tests.support.gateway import running_gateway
from tests.support.nodes import running_cluster
from tests.support.waiting import eventually_true

RELEASE = ".".join(replicad.__version__.split(".")[:2])
FIXTURE = Path(__file__).resolve().parents[2] / f"vectors/release-{RELEASE}/state.tar.gz"
IMPORT_ONCE = ("import", "once", "--source=web-1", "--stream=once", "--finished")
IMPORT_SCHEDULED = ("import", "scheduled", "--source=web-2", "--stream=live", "--state=import-state")
LOOK_BACK = "--modified-since=50y"  # so that a later run never finds a gap
LOG_OFFLINE = """
import logging, os
from replicad.logging import AuditHandler
logging.getLogger().addHandler(AuditHandler("127.0.0.1:1", spool="spool", token="unused"))
logging.warning("spooled in Köln")
os._exit(0)
"""


def run(cli, *arguments):
    result = cli.run(*arguments)
    assert result.code == 0, result
    return result.out


def log_lines(numbers):
    return "".join(f"2025-03-14T09:30:{n:02}+00:00 web sshd[7]: Invalid user u{n} from 192.0.2.7\n" for n in numbers)


def import_files(cli):
    for directory in ("once", "scheduled"):
        Path(directory).mkdir()
    Path("once/auth.log").write_text(log_lines(range(10, 20)))
    Path("once/auth.log.1.gz").write_bytes(gzip.compress(log_lines(range(10)).encode()))
    Path("once/users.csv").write_text("time,user,note\n2025-03-14T09:30:00Z,anna,\n2025-03-14T09:31:00Z,bo,left\n")
    Path("scheduled/auth.log").write_text(log_lines(range(20, 30)))
    with tempfile.TemporaryDirectory() as directory, running_gateway(Path(directory), cli.env) as gateway:
        importer = cli.with_env(REPLICAD_HTTP=gateway.url)
        run(importer, *IMPORT_ONCE)
        run(importer, *IMPORT_SCHEDULED, LOOK_BACK)


def raise_alerts(cli):
    Path("rules.yaml").write_text("rules: {refund: {query: 'action:refund', show: [user]}}\n")
    run(cli, "rules", "run", "rules.yaml")
    for user in ("anna", "bo"):
        run(cli, "post", f'{{"action": "refund", "user": "{user}"}}')
    run(cli, "rules", "run", "rules.yaml")
    [alert] = [alert for alert in cli.objects("alerts") if alert["values"] == {"user": "anna"}]
    run(cli, "alerts", "ack", str(alert["offset"]), "approved")


def quarantine_a_record(cluster, cli):
    run(cli, "post", "--write-concern=all", "on all nodes")
    cluster.kill("node-2", "node-3")
    run(cli, "post", "--write-concern=1", "--id=unreplicated", "only on node-1")
    cluster.kill("node-1")
    cluster.start("node-2", "node-3")
    run(cli, "promote", "node-2")
    cluster.start("node-1")
    config = f"--config={cluster.node('node-1').config_file}"
    eventually_true(lambda: cli.objects("quarantine", "list", config), what="a quarantine entry")


def record():
    """Write all files to the current directory."""
    subprocess.run([sys.executable, "-c", LOG_OFFLINE], check=True)
    with running_cluster(Path("cluster"), settings={"failover": "manual"}) as cluster:
        cli = CommandLine.of(cluster)
        run(cli, "bundle", "create", "--cluster=example", "--gateway", "--dir=bundles", "127.0.0.1")
        import_files(cli)
        if RELEASE != "0.9":
            raise_alerts(cli)
        quarantine_a_record(cluster, cli)
        Path("final.records").write_text(run(cli, "list", "--output=json"))


def without_local_details(member):
    if Path(member.name).name in ("log", "tuning.json"):
        return None
    return member.replace(uid=0, gid=0, uname="", gname="", deep=False)


if __name__ == "__main__":
    if FIXTURE.exists():
        raise SystemExit(f"{FIXTURE} exists. Delete it only if {RELEASE} has not been released yet")
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        record()
        FIXTURE.parent.mkdir(exist_ok=True)
        with tarfile.open(FIXTURE, "w:gz") as tar:
            tar.add(".", filter=without_local_details)
    print(f"recorded {FIXTURE}")
