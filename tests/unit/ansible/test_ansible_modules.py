"""Tests for the collection's Ansible modules, using scripted command output. Molecule runs them on real hosts."""

from __future__ import annotations

import datetime
import json
import os
import pwd
from contextlib import suppress
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from replicad.security.certificates import key_fingerprint_in
from tests.unit.ansible.collection import plugin

hosts = plugin("module_utils.host")
ModuleError = hosts.ModuleError
READING = ("status", "show", "journalctl", "reset-failed", "dpkg")


def row(number: int, **changes: Any) -> dict[str, Any]:
    """Return the status of a healthy voter; n1 is the master."""
    fields = {"reachable": True, "voter": True, "in_sync": True, "can_restart": True, "epoch": 1, "successor": ""}
    role, verdict = "master" if number == 1 else "worker", {"summary": "the verdict", "reason": ""}
    return {"node": f"n{number}", "role": role, "verdict": verdict} | fields | changes


class Played(hosts.Host):  # type: ignore[name-defined, misc]
    """Answers `status` with ``statuses`` in turn, and a reload with ``events``. ``fails`` is a word of a command."""

    def __init__(self, root: Path, *statuses: list[Any], state: str = "active", events: Any = (), fails: str = ""):
        super().__init__(root=root)
        self.statuses, self.state, self.fails, self.changes = list(statuses), state, fails, list[str]()
        self.events = [*events, {"EVENT": "reloaded"}]
        for directory in ("run/systemd/system", "usr/bin/replicad", "etc/systemd/system"):
            (root / directory).mkdir(parents=True, exist_ok=True)

    def run(self, *argv: str, env: Any = None) -> CompletedProcess[str]:
        lines = []
        if not set(argv) & set(READING):
            self.changes.append(argv[1])
        if self.fails in argv:
            return CompletedProcess(argv, 1, "", f"{argv[-1]} is wrong")
        if argv[1] == "status":
            lines = list(map(json.dumps, self.statuses.pop(0) if self.statuses[1:] else self.statuses[0]))
        elif argv[1] == "show":
            lines = [f"ActiveState={self.state}", "UnitFileState=enabled", "NeedDaemonReload=no", "StatusText="]
            lines.append("ExecMainStartTimestamp=Thu 1970-01-01 00:00:05 UTC")
            lines.append("LoadState=loaded")
        elif "--boot" in argv:
            lines = list(map(json.dumps, self.events))
        elif argv[1] in ("start", "restart"):
            self.state = "active"
        return CompletedProcess(argv, 0, "\n".join(lines), "")


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plugin("module_utils.waiting"), "POLL_S", 0)


def node(host: Played, name: str, **given: Any) -> dict[str, Any]:
    module = plugin("modules.node")
    defaults = {key: option.get("default") for key, option in module.OPTIONS.items()}
    return dict(module.node(host, **defaults | {"name": name, "addresses": ["a:1"], "token": "t"} | given))


HEALTHY = [row(1, successor="n2"), row(2), row(3)]
NEEDS_RESTART = [{"EVENT": "needs_restart", "KEY": "nodes"}]


def test_a_node_without_a_change_is_only_reloaded(tmp_path: Path) -> None:
    result = node(host := Played(tmp_path, HEALTHY), "n2")
    assert (result["changed"], result["master"], host.changes) == (False, "n1", ["reload"])


def test_a_master_hands_over_before_its_restart_and_then_catches_up(tmp_path: Path) -> None:
    new, returned = row(2, role="master", epoch=2), row(1, role="worker")
    statuses = HEALTHY, [returned], [new, returned | {"in_sync": False}], [new, returned]
    result = node(host := Played(tmp_path, *statuses, events=NEEDS_RESTART), "n1", majority="required")
    assert (host.changes, host.statuses) == (["reload", "switchover", "restart"], [[new, returned]])
    assert (result["master"], result["actions"][-1]) == ("n2", "restarted: nodes needs a restart")


@pytest.mark.parametrize("majority", ["required", "preferred", "ignored"])
def test_a_restart_without_a_majority_needs_permission(tmp_path: Path, majority: str) -> None:
    host = Played(tmp_path, [row(1), row(2, can_restart=False), row(3, in_sync=False)], events=NEEDS_RESTART)
    if majority == "required":
        with pytest.raises(ModuleError, match=r"n2 cannot be restarted now.*not in sync: n3"):
            node(host, "n2", majority=majority, majority_timeout=0)
    else:
        node(host, "n2", majority=majority, majority_timeout=0)
    assert ("restart" in host.changes) == (majority != "required")


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_deploy_restarts_no_indispensable_node(tmp_path: Path, name: str) -> None:
    host = Played(tmp_path, [row(1), row(2, can_restart=False), row(3, in_sync=False)], events=NEEDS_RESTART)
    with pytest.raises(ModuleError, match="replicad_roll_anyway=true"):
        node(host, name, majority="preserved", majority_timeout=0)
    assert host.changes == ["reload"]


@pytest.mark.parametrize(("key", "restarts"), [("nodes", True), ("nodes[2].voter", True), ("listen", False)])
def test_growth_waives_the_majority_only_for_the_list_of_nodes(tmp_path: Path, key: str, restarts: bool) -> None:
    events = [*NEEDS_RESTART, {"EVENT": "needs_restart", "KEY": key}]
    host = Played(tmp_path, [row(1), row(2, can_restart=False)], events=events)
    with suppress(ModuleError):
        node(host, "n2", majority="preserved", majority_timeout=0, small_growth=True)
    assert ("restart" in host.changes) == restarts


def test_deploy_restarts_a_node_while_there_is_no_master(tmp_path: Path) -> None:
    host = Played(tmp_path, [row(2, can_restart=False, in_sync=False)], events=NEEDS_RESTART)
    node(host, "n2", majority="preserved")
    assert host.changes == ["reload", "restart"]


def test_service_restarts_only_for_its_settings_and_hides_secrets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plugin("module_utils.files").Files, "_ids", lambda *_: (os.getuid(), os.getgid()))
    module = plugin("modules.service")
    defaults = {key: option.get("default") for key, option in module.OPTIONS["files"]["options"].items()}

    def apply(*, ca: str, token: str) -> tuple[Any, list[str]]:
        host = Played(tmp_path)
        files: list[dict[str, Any]] = [
            {"dest": "/etc/a/ca", "content": ca},
            {"dest": "/etc/a/env", "secret": token, "restarts": True},
        ]
        result = module.service(host, files=[defaults | file for file in files], name="a.service", reload=True)
        return result, host.changes

    result, commands = apply(ca="one", token="hunter2")
    assert commands == ["daemon-reload", "restart"]
    assert "hunter2" not in str(result)
    # The file is still newer than the process, as if the previous run had been interrupted before the restart.
    assert apply(ca="one", token="hunter2")[1] == ["daemon-reload", "restart"]

    os.utime(tmp_path / "etc/a/env", (1, 1))
    result, commands = apply(ca="one", token="hunter2")
    assert (result["changed"], commands) == (False, ["reload"])
    result, commands = apply(ca="two", token="hunter2")
    assert (result["files"], commands) == (["/etc/a/ca"], ["reload"])


def test_the_first_node_of_a_cluster_does_not_wait_for_a_master(tmp_path: Path) -> None:
    result = node(host := Played(tmp_path, [row(2, in_sync=False)], state="inactive"), "n2")
    assert (result["master"], host.changes) == ("", ["start"])


def test_a_node_that_is_still_starting_is_waited_for_and_not_restarted(tmp_path: Path) -> None:
    host = Played(tmp_path, HEALTHY, state="activating")
    node(host, "n2", ready_timeout=0, sync_timeout=0)
    assert host.changes == ["start"]


def test_a_node_that_does_not_start_or_catch_up_fails_the_task(tmp_path: Path) -> None:
    with pytest.raises(ModuleError, match="n2 is not ready: it did not start"):
        node(Played(tmp_path, HEALTHY, state="failed", fails="start"), "n2")
    with pytest.raises(ModuleError, match=r"not in sync \(it is far behind\)") as caught:
        node(Played(tmp_path, [row(1), row(2, in_sync=False, note="it is far behind")]), "n2", sync_timeout=0)
    assert caught.value.result == {"timed_out": True}


def test_log_starts_only_if_every_node_of_the_inventory_is_empty(tmp_path: Path) -> None:
    empty = [row(number, role="worker", verdict={"reason": "new_cluster", "summary": "new"}) for number in (1, 2)]
    with pytest.raises(ModuleError, match="There is no active master"):
        node(host := Played(tmp_path, empty), "n1", new_cluster=["n1", "n2", "n3"], ready_timeout=0)
    assert host.changes == ["reload"]
    node(host := Played(tmp_path, empty, HEALTHY), "n1", new_cluster=["n1", "n2"])
    assert host.changes == ["reload", "stop", "init", "start"]


@pytest.fixture
def configure(monkeypatch: pytest.MonkeyPatch) -> Any:
    module = plugin("modules.configure")
    monkeypatch.setattr(plugin("module_utils.files").Files, "_ids", lambda *_: (os.getuid(), os.getgid()))
    return lambda host, **given: module.configure(
        host, **{"ca": None, "tokens": None, "config": None, "reload": False} | given
    )


def test_a_file_is_replaced_only_after_its_check(tmp_path: Path, configure: Any) -> None:
    host = Played(tmp_path)
    assert [configure(host, tokens="old", reload=True)["changed"] for _ in range(2)] == [True, False]
    assert host.changes == ["tokens", "reload", "reload"]
    with pytest.raises(ModuleError, match=f"was not changed: the new content is invalid: {hosts.TOKENS} is wrong"):
        configure(Played(tmp_path, fails="tokens"), tokens="new")
    host.check_mode = True
    [diff] = configure(host, tokens=f"sha256:{'ab' * 32}")["diff"]
    assert (diff["before"], diff["after"]) == ("old", "sha256:abababab...")
    [file] = host.path(hosts.TOKENS).parent.iterdir()
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("old", 0o640)


def test_only_the_certificates_of_an_issuers_ca_file_reach_the_node(tmp_path: Path, configure: Any) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    ca = certificate(key, key)
    secret = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    file = tmp_path / "provider.pem"
    file.write_text(secret.decode() + ca)
    entries = [{"name": "app"}, {"jwt": {"ca_file": str(file)}}, {"jwt": {"ca_file": "/missing.pem"}}, {"jwt": {}}]
    [copy] = plugin("filter.issuers").issuer_cas(entries).values()
    host = Played(tmp_path)
    configure(host, tokens="a", issuer_cas=[copy])
    assert host.text(copy["dest"]) == ca


def test_rejected_reload_of_the_tokens_is_a_failure(tmp_path: Path, configure: Any) -> None:
    with pytest.raises(ModuleError, match="rejected the reload: why"):
        configure(Played(tmp_path, events=[{"EVENT": "reload_refused", "MESSAGE": "why"}]), tokens="a", reload=True)


def test_a_log_is_not_left_in_another_directory(tmp_path: Path, configure: Any) -> None:
    host = Played(tmp_path)
    configure(host, config="data_dir: /srv/log/\n")
    assert "ReadWritePaths=/srv/log\n" in host.text(drop_in := plugin("modules.configure").DROP_IN)
    host.path("/srv/log/log.db").touch()
    with pytest.raises(ModuleError, match="its log is in /srv/log, but replicad_data_dir is /var/lib/replicad"):
        configure(host, config="data_dir: /var/lib/replicad\n")
    host.path("/srv/log/log.db").unlink()
    assert configure(host, config="data_dir: /var/lib/replicad\n")["files"] == [drop_in, hosts.CONFIG]
    assert not host.path(drop_in).exists()


def certificate(key: Any, signer: Any, *extensions: x509.ExtensionType) -> str:
    now, name = datetime.datetime.now(datetime.UTC), x509.Name.from_rfc4514_string("CN=the same name")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + datetime.timedelta(40))
    identifiers = (
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()),
    )
    for extension in (*identifiers, *extensions):
        builder = builder.add_extension(extension, critical=False)
    return builder.sign(signer, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


def test_a_certificate_stays_only_while_it_fits(tmp_path: Path) -> None:
    key, ca, other = (ec.generate_private_key(ec.SECP256R1()) for _ in range(3))
    names = x509.SubjectAlternativeName([x509.DNSName("n1")])
    usages = x509.ExtendedKeyUsage([x509.oid.ExtendedKeyUsageOID.SERVER_AUTH])
    (tmp_path / "crt").write_text(certificate(key, ca, names, usages))
    for name, each in (("key", key), ("other", other)):
        pem = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_bytes(each.private_bytes(*pem))
    own, foreign = certificate(ca, ca), certificate(other, other)
    wanted = {"key": "key", "certificate": "crt", "owner": pwd.getpwuid(os.getuid()).pw_name, "ca": own + foreign}
    wanted |= {"names": ["DNS:n1"], "usages": ["serverAuth"], "days": 0, "revoked": []}  # type: ignore[dict-item]
    cases: list[tuple[dict[str, Any], str]] = [
        ({}, ""),
        ({"key": "missing"}, "the key or certificate is missing"),
        ({"key": "other"}, "the key does not match the certificate"),
        ({"certificate": "key"}, "cannot parse the key or certificate"),
        ({"owner": "no-such-user"}, "the key is not private to no-such-user"),
        ({"ca": foreign + own}, "the certificate was issued by a different CA"),
        ({"names": ["DNS:n1", "IP:192.0.2.1"]}, "the subject alternative names do not match"),
        ({"usages": ["serverAuth", "clientAuth"]}, "the extended key usages do not match"),
        ({"revoked": [key_fingerprint_in((tmp_path / "crt").read_bytes())]}, "the key has been revoked"),
    ]
    for changes, expected in cases:
        found = plugin("modules.certificate_info").certificate_info(Played(tmp_path), **wanted | changes)
        assert found["problem"].partition(":")[0] == expected


def test_test_message_deleted_by_retention_is_reposted(tmp_path: Path) -> None:
    answers = [{"offset": 1, "duplicate": True}, None, {"offset": 9, "duplicate": False}, {"text": "hello"}]

    class Dropping(Played):
        def run(self, *argv: str, env: Any = None) -> CompletedProcess[str]:
            if answer := answers.pop(0):
                return CompletedProcess(argv, 0, json.dumps(answer), "")
            return CompletedProcess(argv, 5, "", "offset 1 has expired")

    result = plugin("modules.check_replication").check_replication(
        Dropping(tmp_path), text="hello", addresses=["n1:1"], token="t", nodes={"n1": "n1:1"}, timeout=1
    )
    assert result == {"changed": True, "summary": "the message at offset 9 is on n1"}


def test_archiver_that_keeps_retrying_fails_although_it_is_active(tmp_path: Path) -> None:
    class Retrying(Played):
        def unit(self, name: str) -> dict[str, Any]:
            text = "the bucket is full; no records will be skipped; retrying in 1.0 s"
            run = str(self.changes.count("restart"))
            return {**super().unit(name), "SubState": "running", "StatusText": text, "InvocationID": run}

    host = Retrying(tmp_path)
    with pytest.raises(ModuleError, match="the bucket is full"):
        plugin("modules.archiver").archiver(host, restart=False, timeout=0)
    assert host.changes == ["daemon-reload", "restart"]


def test_upgrade_stops_before_a_node_that_would_not_start_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = Played(tmp_path, fails="--compare-versions")
    monkeypatch.setattr(host, "packages", lambda: {"replicad": ("installed", "0.9.0-1")})
    (tmp_path / "var/lib/dpkg/updates").mkdir(parents=True)

    def check(setting: str, wanted: str = "0.10.0-1") -> Any:
        host.path(hosts.CONFIG).write_text(f"cluster: example\n{setting}\n")
        return plugin("modules.installed").installed(host, packages=["replicad"], wanted=wanted, downgrade=False)

    with pytest.raises(hosts.ModuleError, match="allow_anonymous: true"):
        check("#tokens_file: tokens.yaml")
    for setting in ("tokens_file: tokens.yaml", "tls:", "allow_anonymous: true"):
        assert not check(setting)["up_to_date"]
    assert check("", wanted="0.9.0-1")["up_to_date"]
