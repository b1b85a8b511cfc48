"""Check that ``--output json`` still prints every released field (docs/reference/compatibility.md).

The commands have no declaration of their fields, so this test runs them on the files of release 0.7. To add the current
fields to the released ones, run ``python -m tests.integration.compatibility.test_json_output``.
"""

from __future__ import annotations

import shlex
import shutil
import tempfile
from pathlib import Path
from typing import Any

import click
import pytest

from replicad.cli.archive.command import program
from replicad.cli.main import cli
from replicad.errors import ExitCode
from scripts import interfaces, reference
from tests.integration.compatibility.record import VECTORS
from tests.integration.compatibility.test_releases import CONFIG, Release

RELEASED = VECTORS / "json_fields.txt"
#: These need a failure, a gateway, a system user, an extra or a config change, never exit, or print no fixed fields.
NOT_RUN = {
    "replicad-cli bundle install",
    "replicad-cli completion",
    "replicad-cli consume",
    "replicad-cli import",
    "replicad-cli keys rotate activate",
    "replicad-cli keys rotate retire",
    "replicad-cli promote",
    "replicad-cli quarantine list",
    "replicad-cli quarantine resubmit",
    "replicad-cli quarantine show",
    "replicad-cli reset",
    "replicad-cli rules convert",
    "replicad-cli rules starter",
    "replicad-cli seed",
    "replicad-cli tail",
}


class Commands:
    """Runs commands, and collects the fields that they print."""

    def __init__(self, release: Release) -> None:
        self.lines: set[str] = set()
        self._programs = {"replicad-cli": release.cli, "replicad-archive": release.archiver}

    def run(self, command: str, arguments: str = "", *, codes: tuple[int, ...] = (ExitCode.OK,)) -> list[Any]:
        name, *words = command.split()
        result = self._programs[name].run(*words, *shlex.split(arguments), "--output=json")
        assert result.code in codes, result
        for printed in result.objects:
            self.lines.update(interfaces.json_lines(f"{command}: ", printed))
        return result.objects


def _use_files(commands: Commands, release: Release) -> None:
    run = commands.run
    run("replicad-cli verify", "final.backup --policy=final.policy --checkpoint=final.checkpoint")
    run(
        "replicad-cli verify-receipt",
        "final.tlog-proof --policy=final.policy --payload=final.payload --header=actor=anna",
    )
    run("replicad-cli verify-receipt", "final.evidence --policy=final.policy")
    times = {record["id"]: record["time"] for record in release.records}
    period = f"--tsa-ca=tsa.pem --since={times['order-17']} --until={times['encrypted']} --proof=early.evidence"
    run("replicad-cli verify-period", f"final.backup {period}", codes=(ExitCode.ERASED,))
    run("replicad-cli restore", f"final.backup --drill {CONFIG}")

    archive = "archive --policy=final.policy"
    run("replicad-archive verify", archive)
    run("replicad-archive verify", f"archive {period}", codes=(ExitCode.ERASED,))
    run("replicad-archive list", f"{archive} action:refund")
    run("replicad-archive count", f"{archive} --by=action")
    run("replicad-archive receipt", f"{archive} order-17")
    run("replicad-archive restore", f"{archive} --out=archive.backup")


def _make_credentials(commands: Commands) -> None:
    run = commands.run
    run("replicad-cli keys generate", "node-4 --out=node-4.key")
    run("replicad-cli keys show", "node-4.key --node=node-4")
    for kind in ("erasure", "fernet", "id"):
        run(f"replicad-cli keys generate-{kind}", f"--out=new-{kind}.key")
    run("replicad-cli migrate", "erasure.orders --cluster=prod --signing-key=new-erasure.key --out=new.orders --yes")
    run("replicad-cli tokens create", "app --role=writer --stream=billing --expires=30d --file=tokens.yaml")
    run("replicad-cli tokens create", "other --role=reader --all-streams --file=tokens.yaml")
    run("replicad-cli tokens list", "--file=tokens.yaml")
    run("replicad-cli tokens revoke", "app --all --file=tokens.yaml")
    run("replicad-cli pki init", "--dir=pki")
    run("replicad-cli pki issue client", "app --dir=pki")
    run("replicad-cli pki issue node", "node-4 --host=127.0.0.1 --dir=pki")
    run("replicad-cli pki issue server", "gateway --host=127.0.0.1 --dir=pki")
    run("replicad-cli pki renew", "app --dir=pki")
    run("replicad-cli pki show", "--dir=pki")
    run("replicad-cli bundle create", "127.0.0.1 --cluster=prod --dir=bundles")


def _use_cluster(commands: Commands, release: Release) -> None:
    run = commands.run
    run("replicad-cli post", """--id=paid --write-concern=all '{"action": "pay", "amount": 5}'""")
    run("replicad-cli outcome", "paid")
    _use_rules(commands, release)
    run("replicad-cli list", "--include-system --level=linearizable")
    run("replicad-cli list", "action:refund --fields=action")
    run("replicad-cli count", "action:pay --by=action --sum=amount")
    run("replicad-cli count", "action:pay --distinct=action --every=1d")
    run("replicad-cli fields", "action:refund")
    run("replicad-cli receipt", "order-17")
    run("replicad-cli policy")
    run("replicad-cli checkpoint", "--policy=final.policy --state=auditor.state --keep=1d --erased=1")
    run("replicad-cli consumers add", "alerts --from=start")
    run("replicad-cli consumers reset", "alerts --to=end")
    run("replicad-cli consumers")
    run("replicad-cli consumers remove", "alerts")
    run("replicad-archive run", "--once archive")
    run("replicad-cli status", codes=tuple(ExitCode))  # the verdict depends on the host and the age of the files
    run("replicad-cli doctor", CONFIG, codes=tuple(ExitCode))
    run("replicad-cli backup", f"{CONFIG} --out=new.backup")
    run("replicad-cli erase", "--id=paid --reason=test --signing-key=erasure.key --yes")
    run("replicad-cli switchover", "--to=node-2")
    run("replicad-cli keys rotate status", CONFIG)
    run("replicad-cli keys rotate prepare", CONFIG)


def _use_rules(commands: Commands, release: Release) -> None:
    run = commands.run
    (release.directory / "rules.yaml").write_text("rules: {payment: {query: 'action:pay', show: [amount]}}")
    run("replicad-cli rules test", "rules.yaml")
    run("replicad-cli rules run", "rules.yaml --from=start")
    alert, *_ = run("replicad-cli alerts")
    run("replicad-cli alerts ack", f"{alert['offset']} approved")
    run("replicad-cli alerts", "--all")
    run("replicad-cli alerts sign", "yesterday reviewed")
    run("replicad-cli alerts report", "--since=2d")


def printed_fields(directory: Path) -> set[str]:
    """Run the commands in ``directory``, and return a line for each field that they print."""
    release = Release("0.7", directory)
    commands = Commands(release)
    _use_files(commands, release)
    _make_credentials(commands)
    with release.running():
        _use_cluster(commands, release)
    commands.run("replicad-cli rebuild", CONFIG)
    shutil.rmtree(release.cluster.master.data_dir)
    commands.run("replicad-cli init", CONFIG)
    shutil.rmtree(release.cluster.master.data_dir)
    commands.run("replicad-cli restore", f"final.backup {CONFIG} --log-id=5f3a9c0e71d2b846 --no-orders --yes")
    commands.lines.update(interfaces.json_lines("error: ", release.cli.fails(ExitCode.USAGE, "outcome")))
    return commands.lines


def _released() -> set[str]:
    return set(RELEASED.read_text().splitlines())


@pytest.mark.timeout(300)
def test_released_fields_are_printed(tmp_path: Path) -> None:
    missing = sorted(_released() - printed_fields(tmp_path))
    remedy = 'see "Change a stable interface" in docs/internals/changes.md'
    assert not missing, "\n".join([f"users depend on the following; {remedy}", *missing])


def test_every_command_is_recorded_or_exempt() -> None:
    contexts = [
        context for root in (cli, program) for context in reference.subcommands(reference.program_context(root))
    ]
    commands = {context.command_path for context in contexts if not isinstance(context.command, click.Group)}
    assert commands - {line.partition(":")[0] for line in _released()} == NOT_RUN


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        RELEASED.write_text("".join(f"{line}\n" for line in sorted(_released() | printed_fields(Path(scratch)))))
