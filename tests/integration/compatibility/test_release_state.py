"""Check that each release's imports, spool, quarantine, bundle and alerts remain usable; see record_state.py."""

import os
import pwd
import shutil

import pytest

from replicad.admin import bundle
from replicad.cli.main import main
from replicad.config.file import load_config
from replicad.logging import AuditHandler
from replicad.security.signing_key import load_signer
from tests.integration.compatibility.record import VECTORS
from tests.integration.compatibility.record_state import IMPORT_ONCE, IMPORT_SCHEDULED, LOOK_BACK, log_lines
from tests.integration.compatibility.test_releases import CONFIG, Release, succeeds
from tests.support.gateway import running_gateway
from tests.support.nodes import TOKEN
from tests.support.programs import ROOT
from tests.support.waiting import eventually_true

RELEASES = sorted(file.parent.name.removeprefix("release-") for file in VECTORS.glob("release-*/state.tar.gz"))


@pytest.fixture(scope="module", params=RELEASES)
def release(request, tmp_path_factory):
    release = Release(request.param, tmp_path_factory.mktemp("state"), fixture="state")
    with release.running():
        yield release


def test_imports_continue_without_a_gap_or_a_duplicate(release, tmp_path):
    for file, numbers in (("once/auth.log", range(30, 33)), ("scheduled/auth.log", range(40, 43))):
        with (release.directory / file).open("a") as log:
            log.write(log_lines(numbers))
    with running_gateway(tmp_path, release.cli.env) as gateway:
        importer = release.cli.with_env(REPLICAD_HTTP=gateway.url)
        for _ in range(2):
            succeeds(importer, *IMPORT_ONCE)
            succeeds(importer, *IMPORT_SCHEDULED, LOOK_BACK)
    for stream, old_count, numbers in (("once", 22, range(30, 33)), ("live", 10, range(40, 43))):
        old = [record["text"] for record in release.records if record["id"].startswith(f"{stream}:")]
        assert len(old) == old_count
        listed = succeeds(release.cli, "list", f"--stream={stream}")
        assert [record["text"] for record in listed] == old + log_lines(numbers).splitlines()


def test_spooled_record_is_posted(release):
    handler = AuditHandler(
        [node.address for node in release.cluster.nodes], spool=release.directory / "spool", token=TOKEN
    )
    try:
        eventually_true(lambda: release.cli.run("list", '"spooled in Köln"').out, what="the record is posted")
    finally:
        handler.close()
    assert len(succeeds(release.cli, "list", '"spooled in Köln"')) == 1


def test_quarantined_record_is_resubmitted(release):
    [entry] = succeeds(release.cli, "quarantine", "list", CONFIG)
    assert entry["state"] == "proven"
    succeeds(release.cli, "quarantine", "resubmit", entry["entry"], CONFIG)
    assert [record["text"] for record in succeeds(release.cli, "list", "--id=unreplicated")] == ["only on node-1"]


def test_bundle_installs(release, tmp_path, monkeypatch):
    monkeypatch.setattr(pwd, "getpwnam", lambda _: pwd.getpwuid(os.geteuid()))  # instead of the packages' users
    for source, target in (
        ("examples/replicad.yaml", "usr/share/replicad/replicad.yaml"),
        ("systemd/replicad-gateway.default", bundle.GATEWAY_CONFIG),
    ):
        (tmp_path / target).parent.mkdir(parents=True)
        shutil.copy(ROOT / "packaging" / source, tmp_path / target)
    file = release.directory / "bundles/node-1.bundle"
    assert main(["bundle", "install", str(file), f"--root={tmp_path}", "--no-host-check"]) == 0
    config = load_config(tmp_path / bundle.CONFIG, env={})
    assert load_signer(tmp_path / "etc/replicad/node.key", "node-1").verifier.line == config.this_node.public_key


@pytest.mark.parametrize("release", [name for name in RELEASES if name != "0.9"], indirect=True)
def test_alerts_keep_their_state_and_the_rules_continue(release):
    def alerts():
        listed = succeeds(release.cli, "alerts", "--all", "--rule=refund")
        return {alert["values"]["user"]: alert["note"] for alert in listed}, len(listed)

    saved, count = alerts()
    assert (saved["anna"], bool(saved["bo"]), count) == ("approved", False, 2)
    succeeds(release.cli, "post", '{"action": "refund", "user": "cy"}')
    succeeds(release.cli, "rules", "run", "rules.yaml")
    assert alerts() == (saved | {"cy": saved["bo"]}, 3)
