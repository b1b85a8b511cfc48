"""Tests for the ``replicad-cli pki`` commands."""

from __future__ import annotations

import json
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml

from replicad.admin.new_cluster import issue_certificates
from replicad.cli.main import main
from tests.support.certificates import issue_node, new_ca, now


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def run(capsys: pytest.CaptureFixture[str], *arguments: str, code: int = 0) -> tuple[str, str]:
    assert main(["pki", *arguments]) == code
    captured = capsys.readouterr()
    return captured.out, captured.err


def objects(capsys: pytest.CaptureFixture[str], *arguments: str) -> list[dict[str, Any]]:
    out, err = run(capsys, *arguments, "--output", "json")
    assert err == ""
    return [json.loads(line) for line in out.splitlines()]


def test_the_commands_go_from_init_to_a_renewed_ca(capsys: pytest.CaptureFixture[str]) -> None:
    (ca,) = objects(capsys, "init", "--name", "Example CA")
    assert (ca["kind"], ca["made"], ca["usages"], ca["current"]) == ("ca", True, ["issue"], True)
    (node,) = objects(capsys, "issue", "node", "node-1", "--host", "192.0.2.1", "--host", "log.example.org")
    assert (node["names"], node["usages"]) == (["node-1", "192.0.2.1", "log.example.org"], ["server", "client"])
    (client,) = objects(capsys, "issue", "client", "billing", "--days", "90")
    assert (client["names"], client["usages"], client["issuer"]) == (["billing"], ["client"], ca["subject"])
    objects(capsys, "issue", "server", "web", "--host", "log.example.org")
    assert client["expires_ms"] < node["expires_ms"] == ca["expires_ms"]

    objects(capsys, "renew", "ca")
    assert (
        "it issued the current certificates for billing, node-1" in run(capsys, "renew", "ca", "--drop-old", code=3)[1]
    )
    renewed = {each["name"]: each["usages"] for each in objects(capsys, "renew")}
    assert renewed == {"billing": ["client"], "node-1": ["server", "client"], "web": ["server"]}
    (new,) = objects(capsys, "renew", "ca", "--drop-old")
    assert new["subject"] != ca["subject"]
    assert {each["current"] for each in objects(capsys, "show")} == {True}


def test_a_repeated_command_creates_nothing_and_says_so(capsys: pytest.CaptureFixture[str]) -> None:
    for arguments in (("init",), ("issue", "node", "n", "--host", "h"), ("issue", "client", "c")):
        assert objects(capsys, *arguments)[0]["made"] is True
        assert objects(capsys, *arguments)[0]["made"] is False
        assert "nothing was changed because the files already exist" in run(capsys, *arguments)[1]


def test_show_prints_a_table_of_the_certificates(capsys: pytest.CaptureFixture[str]) -> None:
    run(capsys, "init")
    run(capsys, "issue", "node", "n", "--host", "192.0.2.1")
    run(capsys, "renew", "ca")
    title, *rows = run(capsys, "show")[0].splitlines()
    assert title.split() == ["NAME", "KIND", "SUBJECT", "NAMES", "USE", "EXPIRES", "ISSUED", "BY", "FILE"]
    assert ["ca (old)" in row for row in rows] == [False, True, False]
    assert "node (old)" in rows[2]
    assert "n,192.0.2.1" in rows[2]
    assert "server+client" in rows[2]


def test_renewal_can_be_limited_to_expiring_certificates(capsys: pytest.CaptureFixture[str]) -> None:
    run(capsys, "init")
    run(capsys, "issue", "client", "soon", "--days", "10")
    run(capsys, "issue", "client", "late", "--days", "100")
    assert [each["name"] for each in objects(capsys, "renew", "--within", "30")] == ["soon"]
    assert objects(capsys, "renew", "--within", "30") == []
    assert run(capsys, "renew", "--within", "30") == (
        "",
        "note: no certificate was renewed: none expires within 30 days\n",
    )
    assert [each["name"] for each in objects(capsys, "renew", "late")] == ["late"]


@pytest.mark.parametrize(
    ("arguments", "code", "complaint"),
    [
        (("show",), 3, "create one with `replicad-cli pki init --dir pki"),
        (("issue", "node", "n"), 2, "--host"),
        (("init", "--days", "0"), 2, "--days"),
        (("init", "--days", "36501"), 2, "36501 is not in the range 1<=x<=36500"),
        (("renew", "--days", "36501"), 2, "36501 is not in the range 1<=x<=36500"),
        (("init", "--name", ""), 2, "is not a valid name for a CA"),
        (("issue", "client", "../x"), 2, "is not a valid name"),
        (("issue", "node", "n", "--host", "bad host"), 2, "not a valid host name or IP address"),
        (("renew", "ca", "n"), 2, "cannot be combined"),
        (("renew", "--drop-old"), 2, "--drop-old is valid only with `renew ca`"),
        (("renew", "nobody"), 3, "nobody.crt does not exist"),
    ],
)
def test_invalid_requests_are_reported_with_a_remedy(
    capsys: pytest.CaptureFixture[str], arguments: tuple[str, ...], code: int, complaint: str
) -> None:
    if arguments[0] in ("renew", "issue"):
        run(capsys, "init")
    assert complaint in run(capsys, *arguments, code=code)[1]


def test_renewal_keeps_a_custom_lifetime_and_lists_retired_node_keys(capsys: pytest.CaptureFixture[str]) -> None:
    objects(capsys, "init", "--days", "1000")
    (default,) = objects(capsys, "issue", "node", "default", "--host", "a")
    (old,) = objects(capsys, "issue", "node", "old", "--host", "a", "--days", "365")
    (web,) = objects(capsys, "issue", "server", "web", "--host", "a", "--days", "825")
    new_ca, _ = objects(capsys, "renew", "ca")
    objects(capsys, "renew", "--keep-key")
    assert not Path("pki/retired-keys.yaml").exists()

    expiries = {entry["name"]: entry["expires_ms"] for entry in objects(capsys, "renew")}

    assert expiries["default"] == expiries["old"] == new_ca["expires_ms"]
    assert expiries["web"] == pytest.approx(web["expires_ms"], abs=60_000)
    retired = yaml.safe_load(Path("pki/retired-keys.yaml").read_text())
    assert retired == {"revoked_tls_keys": [default["key_fingerprint"], old["key_fingerprint"]]}
    assert "retired-keys.yaml" in run(capsys, "issue", "node", "old", "--host", "a", "--force")[1]


def test_container_setup_extends_only_the_former_default_lifetime(capsys: pytest.CaptureFixture[str]) -> None:
    (ca,) = objects(capsys, "init")
    (custom,) = objects(capsys, "issue", "node", "custom", "--host", "a", "--days", "30")
    objects(capsys, "issue", "node", "old", "--host", "a", "--days", "365")
    objects(capsys, "issue", "client", "operator")

    issue_certificates(Path("pki"), {"custom": ["a"], "new": ["a"], "old": ["a"], "operator": []})

    expiries = {entry["name"]: entry["expires_ms"] for entry in objects(capsys, "show")}
    assert expiries.pop("custom") == custom["expires_ms"]
    assert set(expiries.values()) == {ca["expires_ms"]}


def test_renewal_says_when_the_ca_must_be_replaced(capsys: pytest.CaptureFixture[str]) -> None:
    issue_node(new_ca(Path("pki"), days=3650, at=now() - timedelta(days=3630)), "node-1")
    assert "pki renew ca" in run(capsys, "renew")[1]
