"""Tests for certificate lifetimes and revocation. The `revocation` Molecule scenario covers them on real hosts."""

from __future__ import annotations

import os
import pwd
from datetime import timedelta
from pathlib import Path

import pytest
import yaml

from replicad.security.certificates import key_fingerprint_in
from tests.support.certificates import issue_node, new_ca, now
from tests.unit.ansible import test_ansible_preflight
from tests.unit.ansible.collection import plugin
from tests.unit.ansible.test_ansible_modules import Played
from tests.unit.ansible.test_ansible_preflight import Cluster

cluster = test_ansible_preflight.cluster
fleet = plugin("plugin_utils.fleet")
pki = plugin("filter.pki")
TlsKeys = plugin("plugin_utils.tls_keys").TlsKeys
CERTIFICATE = "/etc/replicad/tls.crt"


def new_certificate(directory: Path, *, days: int = 30, age_days: int = 0) -> str:
    issued = now() - timedelta(days=age_days)
    issue_node(new_ca(directory, days=3650, at=issued), "n1", days=days, at=issued)
    return (directory / "n1.crt").read_text()


@pytest.mark.parametrize(
    ("lifetime", "age", "setting", "is_due"),
    [
        (365, 0, 0, True),
        (365, 0, 825, True),
        (365, 182, 365, False),
        (365, 183, 365, True),
        (90, 44, 0, False),  # chosen with --extra-vars in an earlier run
        (90, 100, 90, True),
        (3650, 3600, 0, False),
        (3650, 3600, 9000, False),
        (3650, 0, 825, True),
    ],
)
def test_when_a_certificate_is_renewed(tmp_path: Path, lifetime: int, age: int, setting: int, is_due: bool) -> None:
    new_certificate(tmp_path, days=lifetime, age_days=age)
    result = plugin("modules.certificate_info").certificate_info(
        Played(tmp_path),
        key="n1.key",
        certificate="n1.crt",
        owner=pwd.getpwuid(os.getuid()).pw_name,
        ca=(tmp_path / "ca.crt").read_text(),
        names=["DNS:n1", "DNS:localhost", "IP:127.0.0.1"],
        usages=["serverAuth", "clientAuth"],
        days=setting,
        revoked=[],
    )
    assert result["is_due"] == bool(result["problem"]) == is_due


def test_no_certificate_outlives_the_ca(tmp_path: Path) -> None:
    end = new_ca(tmp_path, days=100).bundle[0].not_valid_after_utc
    ca = (tmp_path / "ca.crt").read_text()
    assert pki.certificate_end(ca, 99) < pki.certificate_end(ca, 0) == f"{end:%Y%m%d%H%M%S}Z"
    assert pki.certificate_end(ca, "825") == pki.certificate_end(ca, 0)
    new_ca(tmp_path / "old", days=1, at=now() - timedelta(days=2))
    with pytest.raises(ValueError, match="the CA expired"):
        pki.certificate_end((tmp_path / "old/ca.crt").read_text(), 0)


def test_first_expiry_includes_gateways_and_the_ca(tmp_path: Path) -> None:
    certificates = {"node": new_certificate(tmp_path, days=9000), "gateway": new_certificate(tmp_path)}
    hostvars = {"n1": {"replicad_host": {"certificates": certificates}}, "down": {}}
    ca = (tmp_path / "ca.crt").read_text()
    groups = {"replicad": ["n1", "down"]}
    assert "(the CA)" in pki.expiry_note(groups, hostvars, ca)
    assert "(the gateway on n1)" in pki.expiry_note(groups | {"replicad_gateways": ["n1"]}, hostvars, ca)


def install_key(cluster: Cluster, *hosts: str) -> str:
    """Install a certificate with a new key, and return the key's fingerprint."""
    certificate = new_certificate(cluster.root / "pki")
    for host in hosts:
        cluster.hosts[host].path(CERTIFICATE).write_text(certificate)
    return key_fingerprint_in(certificate.encode())


def revoked_on(cluster: Cluster, host: str) -> object:
    return yaml.safe_load(cluster.hosts[host].text("/etc/replicad.yaml")).get("revoked_tls_keys")


def test_key_is_revoked_only_after_the_node_serves_its_new_one(cluster: Cluster) -> None:
    old_key = install_key(cluster, "n1")
    old = cluster.hosts["n1"].text(CERTIFICATE)
    cluster.check("upgrade")
    new = new_certificate(cluster.root / "pki")
    keys = TlsKeys(cluster.fleet)
    for served, revoked in (("", set()), (old, set()), (new, {old_key})):
        keys.revoke_unused({"n1": {"certificates": {"node": new, "served": served}}})
        assert keys.revoked == revoked


@pytest.mark.parametrize("is_shared", [False, True])
def test_lost_hosts_key_is_revoked_unless_another_node_uses_it(cluster: Cluster, is_shared: bool) -> None:
    key = install_key(cluster, "n1", "n2") if is_shared else install_key(cluster, "n2")
    cluster.check("deploy")
    cluster.down = {"n2"}
    site = cluster.site()
    site.worker = "n2"
    assert any(plugin("plugin_utils.site_checks").irrevocable_key(site)) == is_shared
    fleet.record_event(cluster.fleet, "n2", "left", 7)
    assert cluster.site().tls_keys.revoked == (set() if is_shared else {key})

    (cluster.fleet / "tls-keys.yml").unlink()
    cluster.down = {"n1"}
    site = cluster.site()
    site.worker = "n1"
    assert any(plugin("plugin_utils.site_checks").irrevocable_key(site))


def test_missing_list_lifts_no_revocation(cluster: Cluster) -> None:
    first, second = (f"sha256:{digit * 64}" for digit in "12")
    cluster.down = {"n2"}
    cluster.configure(revoked_tls_keys=[first])
    cluster.down = set()
    with cluster.hosts["n2"].path("/etc/replicad.yaml").open("a") as config:
        config.write(f'revoked_tls_keys: [\n# by hand\n  "{second}"\n]\nreflection: true\n')

    cluster.configure(revoked_tls_keys=cluster.check("deploy").unused_tls_keys)
    cluster.install_config()

    assert revoked_on(cluster, "n1") == revoked_on(cluster, "n2") == [first, second]
    assert TlsKeys(cluster.fleet).revoked == {first, second}


def test_host_with_a_revoked_key_gets_a_new_one_only_on_request(cluster: Cluster) -> None:
    key = install_key(cluster, "n2")
    (cluster.fleet / "tls-keys.yml").write_text(yaml.safe_dump({"nodes": {}, "revoked": [key]}))
    cluster.rejects("deploy", "replicad_reinstate=n2")
    outcome = cluster.check("deploy", reinstate=["n2"])
    assert (outcome.revoked_tls_keys, outcome.unused_tls_keys) == ((key,), ())


def test_malformed_list_does_not_delay_a_token_revocation(cluster: Cluster) -> None:
    (cluster.fleet / "tls-keys.yml").write_text("<<<<<<< HEAD\n")
    cluster.rejects("deploy", "malformed")
    assert not cluster.check("tokens").warnings


@pytest.mark.parametrize(
    ("archiver", "replaced"), [("n1", {"heartbeat-timer"}), ("n2", {"archiver", "heartbeat-timer"})]
)
def test_lost_hosts_tokens_are_replaced(cluster: Cluster, archiver: str, replaced: set[str]) -> None:
    cluster.groups["replicad_archivers"] = [archiver]
    cluster.install_tokens("deploy", heartbeat_url="http://receiver")
    cluster.down = {"n2"}
    site = cluster.site(heartbeat_url="http://receiver")
    site.worker = "n2"
    before = site.wanted_principals()

    outcome = plugin("plugin_utils.preflight").preflight(site, "remove_worker")

    assert {before[key] for key in outcome.revoked} == replaced
    assert sorted(site.wanted_principals().values()) == sorted(before.values())
