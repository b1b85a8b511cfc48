"""Tests for the Ansible preflight check, using real files. The `fleet` Molecule scenario runs it on real hosts."""

from __future__ import annotations

import json
import os
import secrets
import shutil
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from textwrap import indent
from typing import Any

import pytest
import yaml

from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.log.erasure import make_order
from replicad.security import signing_key, tokens_file
from replicad.security.id_key import load_id_key
from replicad.security.order_files import save_orders
from replicad.storage.bootstrap import mark_new_cluster
from tests.support.erasure import KEY, OTHER_KEY
from tests.support.programs import ROOT
from tests.support.signed_tokens import SigningIssuer
from tests.unit.ansible.collection import plugin
from tests.unit.ansible.test_ansible_modules import Played

credentials = plugin("module_utils.credentials")
fleet = plugin("plugin_utils.fleet")
nodes = plugin("filter.nodes")
preflight = plugin("plugin_utils.preflight")
sites = plugin("plugin_utils.site")

SHOP = {"name": "shop", "token": "s" * 32}
NODE_PLAYBOOKS = ["deploy", "upgrade", "rotate_keys", "rotate_certs", "role", "remove_worker"]


def pem(names: str) -> str:
    return "".join(f"-----BEGIN CERTIFICATE-----\n{name}\n-----END CERTIFICATE-----\n" for name in names)


def token_hash(token: str) -> str:
    return f"sha256:{sha256(token.encode()).hexdigest()}"


class Cluster:
    """Nodes whose root directories are below ``root``."""

    def __init__(self, root: Path, fleet_dir: Path, names: Sequence[str] = ("n1", "n2")) -> None:
        self.root = root
        self.fleet = fleet_dir
        self.hosts = {name: Played(root / name) for name in names}
        self.groups = {"replicad": list(names), "replicad_master": ["n1"], "replicad_workers": list(names[1:])}
        self.hostvars: dict[str, dict[str, Any]] = {
            name: {"ansible_host": f"{name}.{root.name}", "inventory_dir": str(root)} for name in (*names, "web")
        }
        self.down: set[str] = set()
        self.data_dir = "/srv/log"

    def site(self, *, limit: list[str] | None = None, lost: Sequence[str] = (), **settings: Any) -> Any:
        host_info = plugin("modules.host_info").host_info
        surveys = {name: host_info(host, data_dir=self.data_dir, archive_dir="") for name, host in self.hosts.items()}
        surveys.setdefault("web", host_info(Played(self.root / "web"), data_dir=self.data_dir, archive_dir=""))
        surveys |= {name: {"error": "no route"} for name in self.down}
        defaults = {"cluster": "c", "fleet_dir": self.fleet, "operator_token_file": self.fleet / "operator.token"}
        return sites.Site(
            sites.Settings(**defaults | settings),
            groups=self.groups,
            hostvars=self.hostvars,
            surveys=surveys,
            in_run=limit or list(self.hostvars),
            lost=lost,
            read=Path.read_text,
            variables=self.hostvars,
        )

    def check(self, playbook: str, **settings: Any) -> Any:
        return preflight.preflight(self.site(**settings), playbook)

    def rejects(self, playbook: str, reason: str, **settings: Any) -> None:
        before = files_in(self.fleet)
        with pytest.raises(ValueError, match=reason):
            self.check(playbook, **settings)
        assert files_in(self.fleet) == before

    def configure(self, **files: Any) -> None:
        options = {"ca": None, "tokens": None, "config": None, "reload": False} | files
        for name in self.hosts.keys() - self.down:
            plugin("modules.configure").configure(self.hosts[name], **options)

    def install_tokens(self, playbook: str = "tokens", **settings: Any) -> Any:
        outcome = self.check(playbook, **settings)
        tokens = {entry["name"]: entry["token"] for entry in settings.get("tokens", [])}
        for name, file in self.site(**settings).token_files.items():
            if file.exists():
                tokens[name] = "rpcd_" + file.read_text().strip().removeprefix("rpcd_")
        entries = [{"name": name, "hash": token_hash(token)} for name, token in tokens.items()]
        self.configure(tokens=yaml.safe_dump({"principals": entries}), revoked=outcome.revoked)
        return outcome

    def install_ca(self, names: str) -> None:
        (self.fleet / "ca.crt").write_text(pem(names))
        fleet.update_cluster(self.fleet)
        self.configure(ca=pem(names))

    def install_config(self, erasure_keys: Sequence[str] = ()) -> None:
        config = {
            "cluster": "c",
            "data_dir": "/srv/log",
            "nodes": nodes.config_entries(nodes.peers(self.groups, self.hostvars, self.fleet)),
            "former_nodes": nodes.removed_nodes(self.fleet),
            "id_key_fingerprint": load_id_key(self.fleet / "id.key").fingerprint,
        }
        for name in self.hosts.keys() - self.down:
            text = "# Written by Ansible.\n" + yaml.safe_dump(config | {"node": name, "erasure_keys": erasure_keys})
            plugin("modules.configure").configure(self.hosts[name], ca=None, tokens=None, config=text, reload=False)

    def install_erasure_keys(self, **settings: Any) -> list[str]:
        keys = self.check("deploy", **settings).erasure_keys
        self.install_config(keys)
        return list(keys)

    def start_log(self) -> str:
        return f"{mark_new_cluster(self.hosts['n1'].path('/srv/log'), cluster='c', node='n1').log_id:016x}"

    def lose_log(self) -> None:
        shutil.rmtree(self.hosts["n1"].path("/srv/log"))

    def deploy(self) -> Cluster:
        assert self.install_tokens("deploy").new_log
        self.install_ca("a")
        for name in self.hosts:
            fleet.record_event(self.fleet, name, "new_log", secrets.token_hex(8))
            self.hosts[name].path("/etc/replicad/node.key").touch()
        self.install_config()
        assert self.check("deploy").new_log  # as after an interruption
        fleet.update_cluster(self.fleet, log_id=self.start_log())
        return self

    def copy_fleet(self) -> Path:
        return Path(shutil.copytree(self.fleet, self.root / "copy"))


def files_in(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr(plugin("module_utils.files").Files, "_ids", lambda *_: (os.getuid(), os.getgid()))
    return Cluster(tmp_path / "production", tmp_path / "fleet").deploy()


def test_every_playbook_starts_with_the_preflight_check() -> None:
    for playbook in ROOT.glob("ansible/playbooks/*.yml"):
        plays = yaml.safe_load(playbook.read_text())
        first = plays[1 if playbook.stem == "restore" else 0]  # restore only asks for confirmation before it
        assert first["ansible.builtin.import_playbook"] == "parts/preflight.yml"
        assert playbook.stem in first["vars"]["replicad_playbook"]
        assert playbook.stem in preflight.POLICIES


def test_healthy_cluster_passes_without_changes(cluster: Cluster) -> None:
    cluster.groups["replicad_auditors"] = ["web"]
    cluster.install_tokens("auditors")
    for playbook in preflight.POLICIES.keys() - {"recover"}:
        assert cluster.check(playbook) == preflight.Outcome(warnings=[], revoked=[])


def test_check_mode_creates_no_files(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "new", tmp_path / "fleet")
    assert preflight.preflight(cluster.site(), "deploy", check_mode=True).changed
    assert not cluster.fleet.exists()


def test_fleet_is_rejected_for_another_cluster_with_identical_names(cluster: Cluster, tmp_path: Path) -> None:
    empty = Cluster(tmp_path / "empty", cluster.fleet)
    staging = Cluster(tmp_path / "staging", tmp_path / "other").deploy()
    staging.fleet = cluster.fleet
    for playbook in preflight.POLICIES:
        empty.rejects(playbook, "belongs to cluster c, not d", cluster="d", new_hosts=True)
        empty.rejects(playbook, "belongs to the cluster on n1.production", new_fleet=True, new_log=True)
        staging.rejects(playbook, "The cluster on n1, n2", new_fleet=True, new_hosts=True)
    empty.check("restore", new_hosts=True)


def test_gateway_cannot_use_another_fleet_or_serve_two_clusters(cluster: Cluster) -> None:
    cluster.groups["replicad_gateways"] = ["n1", "web"]
    ca = cluster.hosts["n1"].path("/etc/replicad-gateway/ca.crt")
    ca.parent.mkdir()
    ca.write_text(pem("z"))
    cluster.rejects("deploy", "n1 in replicad_gateways .* may serve another cluster")
    cluster.hostvars["web"]["replicad_fleet_dir"] = "/staging"
    cluster.rejects("deploy", "web uses /staging")


def test_missing_log_blocks_changes_but_not_revocation_or_restore(cluster: Cluster) -> None:
    cluster.lose_log()
    for playbook in ("tokens", "restore", "decommission", "status"):
        assert not cluster.check(playbook).new_log
    for playbook in NODE_PLAYBOOKS:
        cluster.rejects(playbook, "disks are mounted.*replicad_new_log=true")
    assert cluster.check("deploy", new_log=True).new_log


def test_new_log_requires_every_node_to_be_empty(cluster: Cluster) -> None:
    assert not cluster.check("deploy", limit=["n2"], new_log=True).new_log
    cluster.rejects("restore", "A log still exists on n1", limit=["n2"])
    cluster.down = {"n1"}
    cluster.rejects("deploy", "--limit 'all:!n1'")
    assert not cluster.check("deploy", limit=["n2"], new_log=True).new_log


def test_log_restored_by_hand_is_recorded_on_request(cluster: Cluster) -> None:
    cluster.lose_log()
    log_id = cluster.start_log()
    cluster.rejects("deploy", f"The nodes store log {log_id}")
    cluster.check("deploy", new_log=True)
    assert fleet.fleet_cluster(cluster.fleet)["log_id"] == log_id


def test_corrupt_files_do_not_block_a_repair(cluster: Cluster) -> None:
    for file in ("/srv/log/log.db", "/etc/replicad/tokens.yaml", "/etc/replicad/ca.crt"):
        cluster.hosts["n1"].path(file).write_text("garbage")
    cluster.hosts["n2"].path("/etc/replicad.yaml").write_text("nodes: [")
    assert not cluster.check("deploy").new_log


def test_only_an_empty_or_recovering_node_is_a_candidate_for_seeding(tmp_path: Path) -> None:
    recovering_size = plugin("module_utils.data_dir").recovering_size
    database = tmp_path / "data/log.db"
    assert recovering_size(database) == 0
    mark_new_cluster(database.parent, cluster="c", node="n1")
    assert recovering_size(database) is None
    for change, size in (("bootstrap = 0, size = 7", 7), ("partial = 0", None)):
        with closing(sqlite3.connect(database, isolation_level=None)) as connection:
            connection.execute(f"UPDATE state SET {change}")  # noqa: S608
        assert recovering_size(database) == size
    database.write_text("garbage")
    assert recovering_size(database) is None


def test_log_id_is_read_from_the_wal_of_a_crashed_node_without_changing_it(tmp_path: Path) -> None:
    mark_new_cluster(tmp_path / "live", cluster="c", node="n1")
    with closing(sqlite3.connect(tmp_path / "live/log.db", isolation_level=None)) as connection:
        connection.execute("UPDATE state SET log_id = 171")
        crashed = Path(shutil.copytree(tmp_path / "live", tmp_path / "crashed"))
    before = files_in(crashed)
    assert plugin("module_utils.data_dir").log_id_of(crashed / "log.db") == "00000000000000ab"
    assert files_in(crashed) == before


@pytest.mark.parametrize(
    ("name", "playbook"), [("operator", "tokens"), ("archiver", "deploy"), ("journal-web", "deploy")]
)
def test_copy_from_before_a_token_rotation_is_stale(cluster: Cluster, name: str, playbook: str) -> None:
    cluster.groups |= {"replicad_archivers": ["web"], "replicad_journals": ["web"]}
    cluster.install_tokens(playbook)
    stale = cluster.copy_fleet()
    cluster.site().token_files[name].unlink()
    cluster.rejects("upgrade", f"would revoke {name}")
    cluster.down = {"n2"}
    cluster.install_tokens(playbook, limit=["n1", "web"])
    cluster.down = set()
    cluster.check(playbook)  # n2 has missed the rotation

    cluster.fleet = stale
    for other in (*NODE_PLAYBOOKS, "tokens", "restore"):
        cluster.rejects(other, f"out of date.*token of {name}", limit=["n2"])
    cluster.rejects(playbook, f"replicad_reinstate={name}", new_fleet=True)
    cluster.site().token_files[name].unlink()
    cluster.rejects(playbook, "out of date")
    cluster.install_tokens(playbook, new_fleet=True)
    assert not cluster.check(playbook).changed


def test_revoked_token_needs_reinstating_under_any_name_or_form(cluster: Cluster) -> None:
    cluster.down = {"n2"}
    cluster.install_tokens(tokens=[SHOP])
    cluster.down = set()
    assert cluster.install_tokens().warnings == ["Tokens revoked by this run: shop"]
    cluster.down = {"n1"}  # n2 never accepted the token, but has learned of the revocation
    cluster.rejects("tokens", "replicad_reinstate=other,shop", tokens=[SHOP], reinstate=["other"])
    cluster.rejects("tokens", "token of store", tokens=[{"name": "store", "hash": token_hash(SHOP["token"])}])
    cluster.down = set()
    cluster.install_tokens(tokens=[SHOP], reinstate=["shop"])
    cluster.check("tokens", tokens=[SHOP])


def test_revocation_survives_the_loss_of_all_nodes(cluster: Cluster, tmp_path: Path) -> None:
    cluster.install_tokens(tokens=[SHOP])
    cluster.install_tokens()
    assert not cluster.check("decommission", tokens=[SHOP]).changed
    Cluster(tmp_path / "new", cluster.fleet).rejects("restore", "token of shop", new_hosts=True, tokens=[SHOP])


def test_node_missing_from_the_inventory_counts_as_missed(cluster: Cluster) -> None:
    cluster.groups["replicad_workers"] = []
    cluster.check("tokens")
    [line] = plugin("filter.checks").token_problems([], {}, cluster.site().unlisted_nodes)
    assert line.startswith("n2: ")


def test_all_tokens_can_be_replaced_together(cluster: Cluster) -> None:
    cluster.groups |= {"replicad_archivers": ["web"], "replicad_journals": ["web"]}
    cluster.install_tokens("deploy")
    for file in cluster.site().token_files.values():
        file.unlink()
    cluster.install_tokens("deploy")
    assert len(cluster.site().installed_principals) == len(cluster.site().revoked) == 3


def test_gateway_is_not_pointed_back_to_abandoned_nodes(cluster: Cluster) -> None:
    cluster.groups["replicad_gateways"] = ["web"]
    cluster.hosts["web"] = Played(cluster.root / "web")
    settings = cluster.hosts["web"].path("/etc/default/replicad-gateway")
    settings.parent.mkdir()
    settings.write_text("# Written by Ansible.\nREPLICAD_ADDRESS=restored:50052\n")
    cluster.rejects("deploy", "out of date.*restored:50052")


def test_decommission_leaves_no_running_cluster_without_a_voter(cluster: Cluster) -> None:
    cluster.rejects("decommission", "remove_worker -e worker=n2", limit=["n2"])
    cluster.check("decommission", limit=["n2"], roll_anyway=True)
    fleet.record_event(cluster.fleet, "n2", "left", 5)
    cluster.check("decommission", limit=["n2"])


def test_revocation_with_the_cli_is_remembered(cluster: Cluster) -> None:
    file = cluster.hosts["n1"].path("/etc/replicad/tokens.yaml")
    file.unlink()
    for name in ("anna", "bo"):
        tokens_file.add(file, Principal(name=name, roles=frozenset({Role.READER}), certificate=name))
    cluster.configure()
    tokens_file.remove(file, "anna")
    entries = [{"name": name, "certificate": name} for name in ("anna", "bo")]
    cluster.rejects("tokens", "revoked token of anna, operator[.]", tokens=entries)


@pytest.mark.parametrize(("copied", "current"), [("a", "ab"), ("ab", "ba"), ("ba", "b"), ("a", "b")])
def test_copy_from_an_earlier_stage_of_a_ca_rotation_is_stale(cluster: Cluster, copied: str, current: str) -> None:
    cluster.install_ca(copied)
    stale = cluster.copy_fleet()
    cluster.down = {"n2"}
    cluster.install_ca(current)
    cluster.down = set()
    cluster.check("deploy")
    cluster.fleet = stale
    assert cluster.check("tokens").warnings
    cluster.rejects("deploy", "CA")


def test_public_keys_are_recovered_into_a_stale_or_empty_fleet(cluster: Cluster) -> None:
    fleet.record_event(cluster.fleet, "n3", "key", "removed")
    stale = cluster.copy_fleet()
    former = {"public_key": fleet.fleet_node(cluster.fleet, "n1")["public_key"], "until": 7}
    fleet.record_event(cluster.fleet, "n1", "retire", {"public_key": "new", "former_keys": [former]})
    fleet.record_event(cluster.fleet, "n3", "left", 9)
    cluster.install_config()
    expected = fleet.fleet_nodes(cluster.fleet)
    for directory, reason in ((stale, "signing keys of n1, n3"), (cluster.root / "empty", "not its fleet directory")):
        cluster.fleet = directory
        cluster.rejects("deploy", reason)
        assert not cluster.check("deploy", new_fleet=True, new_id_key=True).new_log
        assert fleet.fleet_nodes(directory) == expected


def test_keys_of_an_abandoned_log_return_for_a_restore() -> None:
    record = fleet.EVENTS["new_log"]({"public_key": "A", "former_keys": []}, "B")
    assert record["former_keys"] == []
    assert fleet.EVENTS["restored"](record, "B") == {"public_key": "B", "former_keys": [{"public_key": "A"}]}


def test_id_key_changes_only_on_request(cluster: Cluster) -> None:
    file = cluster.fleet / "id.key"
    file.write_text("corrupt")
    cluster.rejects("deploy", "is not an ID key", new_id_key=True)
    file.unlink()
    cluster.rejects("deploy", "id.key is missing", new_fleet=True)
    cluster.check("deploy", new_id_key=True)
    cluster.rejects("deploy", "not the ID key that the cluster uses")
    cluster.check("tokens")


def test_missing_cluster_record_is_rebuilt_only_on_request(cluster: Cluster, tmp_path: Path) -> None:
    expected = fleet.fleet_cluster(cluster.fleet)
    (cluster.fleet / "cluster.yml").unlink()
    for playbook in preflight.POLICIES:
        cluster.rejects(playbook, "cluster.yml is missing")
    Cluster(tmp_path / "empty", cluster.fleet).rejects("deploy", "cluster.yml is missing", new_log=True)
    assert cluster.check("deploy", new_fleet=True).changed
    assert fleet.fleet_cluster(cluster.fleet) == expected


def list_worker(cluster: Cluster, name: str) -> None:
    cluster.hosts[name] = Played(cluster.root / name)
    cluster.hostvars[name] = {"ansible_host": name, "inventory_dir": str(cluster.root)}
    cluster.groups["replicad"].append(name)
    cluster.groups["replicad_workers"].append(name)


def test_deploy_never_removes_a_node(cluster: Cluster) -> None:
    fleet.record_event(cluster.fleet, "n2", "leaving", 1)
    cluster.rejects("deploy", "remove_worker -e")
    cluster.check("tokens")
    cluster.groups["replicad_workers"] = []
    cluster.rejects("deploy", "The cluster has the nodes n1, n2, but the inventory has n1")
    list_worker(cluster, "n3")
    cluster.rejects("deploy", "The cluster has the nodes n1, n2, but the inventory has n1, n3")


def test_only_deploy_adds_nodes_and_finishes_an_interrupted_one_first(cluster: Cluster) -> None:
    list_worker(cluster, "n3")
    list_worker(cluster, "n4")
    for playbook in ("role", "rotate_keys", "rotate_certs"):
        cluster.rejects(playbook, "n3, n4 has not been added")
    outcome = cluster.check("deploy")
    assert (outcome.additions, outcome.stages) == (("n3", "n4"), {"n3": "waiting", "n4": "waiting"})

    fleet.record_event(cluster.fleet, "n4", "joining", "K")
    cluster.hosts["n4"].path("/etc/replicad").mkdir()
    cluster.hosts["n4"].path("/etc/replicad/node.key").touch()
    outcome = cluster.check("deploy")
    assert (outcome.additions, outcome.stages) == (("n4", "n3"), {"n3": "waiting", "n4": "joining"})


def test_new_host_must_be_reachable_and_blank(cluster: Cluster) -> None:
    list_worker(cluster, "n3")
    list_worker(cluster, "n4")
    cluster.down = {"n4"}
    cluster.rejects("deploy", "Cannot inspect n4")
    assert cluster.check("deploy", limit=["n1", "n2", "n3"]).additions == ("n3",)
    cluster.rejects("deploy", "Adding n3 changes every node, but this run excludes n2", limit=["n1", "n3"])
    assert not cluster.check("deploy", limit=["n1"]).additions
    cluster.down = set()
    cluster.hosts["n3"].path("/srv").mkdir()
    mark_new_cluster(cluster.hosts["n3"].path("/srv/log"), cluster="other", node="n3")
    cluster.rejects("deploy", "n3 is not blank")


def test_removed_node_is_added_again_only_on_request(cluster: Cluster) -> None:
    fleet.record_event(cluster.fleet, "n2", "left", 1)
    cluster.install_config()
    cluster.rejects("deploy", "n2 was removed.*replicad_reinstate=n2")
    cluster.rejects("deploy", "replicad_reinstate=journal-n2,n2", reinstate=["journal-n2"])
    cluster.rejects("upgrade", "n2 was removed", reinstate=["n2"])
    assert cluster.check("deploy", reinstate=["n2"]).additions == ("n2",)


def test_unreachable_journal_host_keeps_its_token_and_a_new_one_gets_none(cluster: Cluster) -> None:
    cluster.groups["replicad_journals"] = ["web"]
    cluster.down = {"web"}
    cluster.install_tokens("deploy")
    assert "journal-web" not in cluster.site().installed_principals.values()
    cluster.down = set()
    cluster.install_tokens("deploy")
    enrolled = cluster.site().installed_principals
    assert "journal-web" in enrolled.values()
    cluster.down = {"web"}
    cluster.install_tokens("deploy")
    assert cluster.site().installed_principals == enrolled


@pytest.mark.parametrize(
    ("name", "intended"),
    [
        ("write_concerns", "write_concern"),
        ("retension", "retention"),
        ("archive_taget", "archive_target"),
        ("Write-Concern", "write_concern"),
        ("firewall_enabled", "firewall"),
    ],
)
def test_misspelled_variable_stops_deploy_but_not_a_revocation(cluster: Cluster, name: str, intended: str) -> None:
    cluster.hostvars["n2"][f"replicad_{name}"] = "1"
    cluster.rejects("deploy", rf"replicad_{name} is not a variable.*Did you mean replicad_{intended}\?")
    [warning] = cluster.check("tokens").warnings
    assert f"replicad_{intended}?" in warning
    assert not cluster.check("deploy", own_variables=[f"replicad_{name}"]).warnings


def test_journal_host_does_not_lose_its_token_by_mistake(cluster: Cluster) -> None:
    cluster.groups |= {"replicad_journals": ["web"], "replicad_journals1": ["web"]}
    cluster.install_tokens("deploy")
    del cluster.groups["replicad_journals1"]

    cluster.groups["replicad_journal"] = cluster.groups.pop("replicad_journals")
    for playbook in ("deploy", "upgrade"):
        cluster.rejects(playbook, r"replicad_journal is not a group.*Did you mean replicad_journals\?")
    del cluster.groups["replicad_journal"]
    cluster.rejects("deploy", "would revoke journal-web, whose hosts are no longer in replicad_journals")

    (cluster.site().directory / "journals/journal-web.token").unlink()
    assert cluster.check("deploy").reminders == ("Tokens revoked by this run: journal-web",)


def test_users_can_have_variables_of_their_own(cluster: Cluster) -> None:
    variables = cluster.hostvars["n1"]
    variables |= {"replicad_token": "x", "replicad_tokens": "[{'token': '{{ replicad_token }}'}]", "replica_count": "3"}
    variables["REPLICAD_ADDRESS"] = "n1:50052"
    assert not cluster.check("deploy").warnings
    variables |= {"replicad_rack": "a", "replicated_retention": "1d"}
    rack, retention = cluster.check("deploy").warnings
    assert "replicad_rack has no effect" in rack
    assert "Did you mean replicad_retention?" in retention


def test_only_stopped_nodes_can_skip_a_release(cluster: Cluster) -> None:
    site = cluster.site(limit=["n1"])
    site.reached["n1"].update(versions={"replicad": "0.9.0-1"}, unit="active")
    site.reached["n2"].update(versions={"replicad": "0.6.0-1"}, unit="active")
    with pytest.raises(ValueError, match=r"requires replicad 0\.9 on n2.* stop n1, n2"):
        preflight.preflight(site, "upgrade")

    site.reached["n1"]["versions"] = {"replicad": "0.10.0-1"}  # from an interrupted run
    site.reached["n2"]["unit"] = "inactive"
    preflight.preflight(site, "upgrade")
    with pytest.raises(ValueError, match=r"^n2 runs replicad 0\.6"):
        preflight.preflight(site, "deploy")


def test_upgrade_cannot_skip_release_0_6(cluster: Cluster) -> None:
    site = cluster.site(limit=["n1"])
    site.reached["n1"]["versions"] = {"replicad": "0.6.0-1", "replicad-cli": "0.10.0"}
    site.reached["n2"]["versions"] = {"replicad": "0.5.9"}
    with pytest.raises(ValueError, match=r"^n2 runs replicad 0\.5\.9\. Upgrade to 0\.6 first"):
        preflight.preflight(site, "upgrade")


@pytest.mark.parametrize(
    ("file", "content", "reason"),
    [
        ("cluster.yml", "<<<<<<< HEAD\ncluster: c", "merge conflict"),
        ("cluster.yml", "", "malformed"),
        ("nodes/n1.yml", "$ANSIBLE_VAULT;1.1", "must not be encrypted"),
        ("operator.token", "", "does not contain a token"),
    ],
)
def test_unusable_fleet_file_is_named(cluster: Cluster, file: str, content: str, reason: str) -> None:
    (cluster.fleet / file).write_text(content)
    cluster.rejects("deploy", f"{file} .*{reason}")


@pytest.mark.parametrize(
    ("directory", "reason"),
    [
        ("log", "absolute path"),
        ("/srv/my log", "without spaces"),
        ("/home/ops/log", "under /home"),
        ("/link/log", "under /home"),
        ("/private/log", "chmod o+x"),
        ("/usr", "contains other files"),
    ],
)
def test_unusable_data_directory_is_named(tmp_path: Path, directory: str, reason: str) -> None:
    host = Played(tmp_path, fails="runuser")
    tmp_path.chmod(0o755)
    host.path("/private").mkdir(mode=0o700)
    host.path("/link").symlink_to("home")
    assert reason in plugin("module_utils.paths").data_dir_problem(host, directory)


@pytest.mark.parametrize(
    ("directory", "reason"),
    [("/home/replicad", "replicad_data_dir is under /home"), ("/etc", "/etc contains other files")],
)
def test_impossible_data_directory_is_the_only_reported_problem(cluster: Cluster, directory: str, reason: str) -> None:
    cluster.data_dir = directory
    cluster.rejects("deploy", f"^n1: {reason}.*\nn2: {reason}.*$")


def test_renamed_host_is_told_to_keep_its_node_name(cluster: Cluster) -> None:
    cluster.hosts["db"] = cluster.hosts.pop("n2")
    cluster.hostvars["db"] = cluster.hostvars.pop("n2")
    cluster.groups |= {"replicad": ["n1", "db"], "replicad_workers": ["db"]}
    for playbook in NODE_PLAYBOOKS:
        cluster.rejects(playbook, "^db runs node n2.*replicad_node: n2 .*$")
    assert "replicad_node: n2" in cluster.check("tokens").warnings[0]

    cluster.hostvars["db"]["replicad_node"] = "n2"
    assert cluster.check("deploy").warnings == []


def test_erasure_key_is_generated_once_on_request_and_never_needed_again(cluster: Cluster) -> None:
    file = cluster.fleet / "erasure.key"
    assert cluster.install_erasure_keys() == []
    assert preflight.preflight(cluster.site(erasure=True), "deploy", check_mode=True).changed
    assert not cluster.check("restore", erasure=True).erasure_keys
    assert not file.exists()

    keys = cluster.install_erasure_keys(erasure=True)
    assert keys == [signing_key.load_signer(file, None).verifier.line]
    file.unlink()
    cluster.check("tokens")
    for playbook in (*NODE_PLAYBOOKS, "restore"):
        for erasure in (True, False):
            assert list(cluster.check(playbook, erasure=erasure, restore_without_orders=True).erasure_keys) == keys
    assert not file.exists()


def test_retention_is_not_enabled_ahead_of_the_archiver(cluster: Cluster) -> None:
    cluster.hostvars["n1"]["replicad_retention"] = {"keep": "1d"}
    cluster.check("deploy")
    cluster.groups["replicad_archivers"] = ["n2"]
    cluster.rejects("deploy", "enable retention before it sets up the archiver on n2")
    cluster.hostvars["n1"]["replicad_retention"] = {"keep": "1d", "wait_for": ["archive"]}
    cluster.check("deploy")

    cluster.hostvars["n1"]["replicad_retention"] = {"keep": "1d"}
    settings = cluster.hosts["n2"].path("/etc/replicad-archive/environment")
    settings.parent.mkdir()
    settings.write_text(f"# Written by Ansible.\nREPLICAD_ADDRESS={cluster.site().nodes['n1']['address']}\n")
    cluster.check("deploy")


def test_restore_needs_the_saved_orders_and_their_keys(cluster: Cluster) -> None:
    cluster.check("restore")
    cluster.install_erasure_keys(erasure_keys=[KEY.public])
    cluster.rejects("restore", "erasure.orders is missing.*replicad_restore_without_orders=true")
    cluster.check("restore", restore_without_orders=True)

    file = cluster.fleet / "erasure.orders"
    file.write_text('{"order":"torn')
    cluster.rejects("restore", "contains no erasure orders", restore_without_orders=True)
    order = make_order([(1, 1)], by="admin", reason="request 17")
    save_orders(file, [OTHER_KEY.sign(order, "c")])
    cluster.rejects("restore", "has signed 1 of the orders")
    cluster.check("restore", restore_without_orders=True)
    save_orders(file, [KEY.sign(order, "c")])
    cluster.check("restore")


def test_supplied_erasure_keys_accumulate_and_none_is_generated(cluster: Cluster, tmp_path: Path) -> None:
    old, new = (signing_key.generate("erasure", tmp_path / name) for name in ("old", "new"))
    assert cluster.install_erasure_keys(erasure=True, erasure_keys=[old]) == [old]
    assert cluster.install_erasure_keys(erasure_keys=[new]) == sorted([old, new])
    assert not (cluster.fleet / "erasure.key").exists()


def test_stale_fleet_neither_drops_nor_replaces_an_erasure_key(cluster: Cluster) -> None:
    stale = cluster.copy_fleet()
    [key] = cluster.install_erasure_keys(erasure=True)
    for playbook in (*NODE_PLAYBOOKS, "restore"):
        cluster.rejects(playbook, "trusts the erasure key", fleet_dir=stale, erasure=True, new_fleet=True)
    assert not (stale / "erasure.key").exists()
    cluster.check("tokens", fleet_dir=stale)

    # After the loss of all nodes, an archiver may be the only witness.
    cluster.groups["replicad_archivers"] = ["n2"]
    settings = cluster.hosts["n2"].path("/etc/replicad-archive/environment")
    settings.parent.mkdir()
    settings.write_text(f"REPLICAD_ERASURE_KEYS='{key}'\n")
    for host in cluster.hosts.values():
        host.path("/etc/replicad.yaml").unlink()
    cluster.rejects("restore", "trusts the erasure key", fleet_dir=stale)
    assert cluster.check("restore", fleet_dir=stale, erasure_keys=[key], restore_without_orders=True).erasure_keys == (
        key,
    )


def test_no_erasure_key_is_generated_next_to_signed_orders(cluster: Cluster) -> None:
    (cluster.fleet / "erasure.orders").touch()
    cluster.rejects("deploy", "not their key", erasure=True)


def test_stale_fleet_cannot_reinstate_a_revoked_erasure_key(cluster: Cluster) -> None:
    [key] = cluster.install_erasure_keys(erasure=True)
    stale = cluster.copy_fleet()
    assert cluster.install_erasure_keys(erasure=True, revoked_erasure_keys=[key]) == []
    cluster.rejects("deploy", "has been revoked", erasure=True)
    cluster.rejects("deploy", "reinstate the revoked erasure key", fleet_dir=stale)
    assert cluster.install_erasure_keys(fleet_dir=stale, reinstate=[key]) == [key]
    cluster.check("deploy", fleet_dir=stale)


def test_invalid_erasure_key_is_not_quoted_and_does_not_delay_a_revocation(cluster: Cluster, tmp_path: Path) -> None:
    key = signing_key.generate("erasure", tmp_path / "key")
    for invalid in (key.replace("erasure", "other"), key[:-1], (tmp_path / "key").read_text()):
        cluster.rejects("deploy", "^Entry 2 of replicad_erasure_keys [^+]*$", erasure_keys=[key, invalid])
        assert not cluster.check("tokens", erasure_keys=[invalid]).erasure_keys


@pytest.mark.parametrize("playbook", ["deploy", "upgrade"])
def test_unsigned_orders_cause_a_warning(cluster: Cluster, playbook: str) -> None:
    directories = {"n2": cluster.hosts["n2"].path("/etc/replicad"), "the controller": cluster.fleet}
    for place, directory in directories.items():
        (directory / "erasures.jsonl").write_text("{}\n")
        assert f"on {place} contains erasure orders" in cluster.check(playbook).warnings[0]
        cluster.rejects("restore", f"on {place} contains erasure orders")
        (directory / "erasures.jsonl").write_text("")
        assert cluster.check(playbook).warnings == []


def test_auditor_must_not_be_a_node(cluster: Cluster) -> None:
    cluster.rejects("auditors", "group is empty")
    cluster.hosts["web"] = cluster.hosts["n1"]
    for host in ("n1", "web"):
        cluster.groups["replicad_auditors"] = [host]
        cluster.rejects("auditors", f"{host} is a node")
        cluster.check("deploy")


def test_heartbeat_token_is_rotated_by_deploy_and_revoked_with_its_url(cluster: Cluster) -> None:
    url = "https://example.org/ping"
    cluster.install_tokens("deploy", heartbeat_url=url)
    (cluster.fleet / "heartbeat.token").unlink()
    cluster.rejects("tokens", "run replicad.cluster.deploy", heartbeat_url=url)
    assert len(cluster.install_tokens("deploy", heartbeat_url=url).revoked) == 1
    assert len(cluster.install_tokens("deploy").revoked) == 2
    assert len(cluster.install_tokens("deploy", heartbeat_url=url).revoked) == 2


def test_token_of_the_rules_is_revoked_with_them(cluster: Cluster) -> None:
    cluster.install_tokens("deploy", rules="rules.yaml")
    token = (cluster.fleet / "rules.token").read_text()
    assert len(cluster.install_tokens("deploy").revoked) == 1
    cluster.install_tokens("deploy", rules="rules.yaml")
    assert (cluster.fleet / "rules.token").read_text() != token


def test_only_the_auditors_playbook_replaces_their_token(cluster: Cluster) -> None:
    cluster.groups["replicad_auditors"] = ["web"]
    cluster.install_tokens("auditors")
    (cluster.fleet / "auditor.token").unlink()
    cluster.rejects("deploy", "run replicad.cluster.auditors")
    assert cluster.install_tokens("auditors").revoked


def test_turning_off_timestamps_is_reported(cluster: Cluster) -> None:
    config = cluster.hosts["n1"].path("/etc/replicad.yaml")
    config.write_text(config.read_text() + "timestamps: {urls: [http://tsa]}\n")
    assert "turns off outside timestamps" in cluster.check("deploy").warnings[0]
    assert cluster.check("deploy", timestamp_urls=["http://tsa"]).warnings == []


@pytest.mark.parametrize("as_json", [False, True])
def test_a_removed_issuer_key_needs_reinstating(cluster: Cluster, as_json: bool) -> None:
    file = cluster.hosts["n1"].path("/etc/replicad/tokens.yaml")
    installed = file.read_text()
    stolen = SigningIssuer()
    fields = stolen.fields("tenant.*")
    section = json.dumps(fields["jwt"]) if as_json else indent(f"\n{yaml.safe_dump(fields['jwt'])}", " " * 6)
    file.write_text(f"{installed.rstrip()}\n  - name: portal\n    jwt: {section}\n")
    cluster.configure()
    file.write_text(installed)
    cluster.rejects("tokens", "revoked token of portal[.]", tokens=[fields])
    cluster.check("tokens", tokens=[SigningIssuer().fields("tenant.*")])
