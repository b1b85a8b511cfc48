"""Test that each audited event produces exactly one audit record, even when nodes fail."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import grpc
import yaml

from replicad.client import Client, Record
from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.dev.status import status_of
from replicad.security import pki, tokens_file
from replicad.security.roles import hash_of, new_token
from replicad.server.services.audit.events import AuditEvent, AuditRequest, encode_audit_request
from replicad.server.services.audit.queue import FILE_NAME
from replicad.v1 import log_pb2 as public
from replicad.wire.rpcs import AUDIT
from replicad.wire.v1 import control_pb2
from tests.support.certificates import HOSTS, TlsIdentity
from tests.support.commandline import CommandLine
from tests.support.nodes import PATIENT, TOKEN, edit_config, events, reload, running_cluster, verify_node
from tests.support.rawlog import OPTIONS
from tests.support.tuned_node import READY_IMMEDIATELY, set_tuning
from tests.support.waiting import PATIENCE_S, eventually_true

NODES = ("node-1", "node-2", "node-3")
WORDS = ["master", "nodes", "keys", "tokens", "logins"]
ALICE = new_token()
LONG_MS = int(PATIENCE_S * 1000)
TUNING: dict[str, Any] = READY_IMMEDIATELY | {
    "own_commit_s": 0.0,  # the master appends but responds too early, so nodes must resend
    "audit_retry_s": 0.02,
    "audit_retry_max_s": 0.5,
    "audit_logins_s": 0.5,
    "audit_queue_events": 6,
}


class Audited:
    """A cluster with TLS, and the audit records that it must have so far."""

    def __init__(self, cluster: DevCluster, tokens: Path) -> None:
        self.cluster, self.tokens = cluster, tokens
        self.expected = Counter[tuple[str, str]]()  # by node and event, without logins and elections

    def call(self, node: str, path: str, request: bytes, *, token: str = ALICE, as_node: str = "") -> grpc.StatusCode:
        """Make one call, with a token or with the certificate of ``as_node``."""
        directory, to = self.cluster.layout.pki, self.cluster.node(node)
        files = (directory / f"{as_node}.crt", directory / f"{as_node}.key") if as_node else ()
        address = yaml.safe_load(to.config_file.read_text())["tls"]["mutual_listen"] if as_node else to.address
        with grpc.secure_channel(address, TlsIdentity(directory / "ca.crt", *files).credentials(), OPTIONS) as channel:
            method: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(path)
            try:
                metadata = (("authorization", f"Bearer {token}"),)
                method(request, metadata=metadata, timeout=PATIENCE_S, wait_for_ready=True)
            except grpc.RpcError as exc:
                return exc.code()
        return grpc.StatusCode.OK

    def command(self, node: str, request: control_pb2.PromoteRequest | control_pb2.SwitchoverRequest) -> bool:
        """Return whether a command of alice succeeds."""
        name = request.DESCRIPTOR.name.removesuffix("Request")
        code = self.call(node, f"/replicad.wire.v1.Control/{name}", request.SerializeToString())
        return code is grpc.StatusCode.OK

    def switchover(self, master: str, to: str) -> None:
        def is_ready() -> bool:
            nodes = status_of(self.cluster.layout, self.cluster.node(master)).nodes
            return any(each.name == to and each.ready for each in nodes)

        eventually_true(is_ready, what=f"{to} is in sync")
        assert self.command(master, control_pb2.SwitchoverRequest(to=to, timeout_ms=LONG_MS))
        self.expect("switchover", "switchover_ended", on=(master,))

    def records(self) -> list[Record]:
        """Return the committed audit records."""
        addresses = [self.cluster.node(name).address for name in self.cluster.running()]
        with Client(addresses, token=TOKEN, ca=self.cluster.layout.ca_file, timeout_s=PATIENCE_S) as client:
            found = list(client.list(level="linearizable", include_system=True))
        return [record for record in found if record.headers.get("replicad:type") == "audit"]

    def payloads(self, event: str, node: str) -> list[dict[str, Any]]:
        wanted = [each for each in self.records() if _kind(each) == (node, event)]
        return [json.loads(each.payload) for each in wanted]

    def expect(self, *names: str, on: tuple[str, ...] = NODES) -> None:
        """Wait for one more record of each event on each node; there must be no others."""
        self.expected.update((node, name) for node in on for name in names)

        def found() -> Counter[tuple[str, str]] | None:
            kinds = Counter(kind for kind in map(_kind, self.records()) if kind[1] not in ("logins", "elected"))
            return kinds if kinds >= self.expected else None

        assert eventually_true(found, what=f"records of {names} on {on}") == self.expected

    def elected(self, node: str, cause: str) -> None:
        eventually_true(
            lambda: any(each["cause"] == cause for each in self.payloads("elected", node)), what=f"{node}: {cause}"
        )

    def saved(self, node: str, is_it: Callable[[dict[str, Any]], bool]) -> dict[str, Any]:
        """Wait for a state of the node's queue on disk."""

        def look() -> dict[str, Any] | None:
            content = json.loads((self.cluster.node(node).data_dir / FILE_NAME).read_text().partition(" ")[2])
            return content if is_it(content) else None

        return eventually_true(look, what=f"the queue of {node} is saved")

    def refuse_login(self, node: str) -> None:
        assert self.call(node, "/replicad.v1.Log/Status", b"", token="guessed") is grpc.StatusCode.UNAUTHENTICATED

    def rejected_logins(self, node: str) -> int:
        return sum(each["reasons"]["wrong"] for each in self.payloads("logins", node))


def _kind(record: Record) -> tuple[str, str]:
    return record.author.removeprefix("node:"), record.headers["replicad:event"]


async def test_each_event_is_recorded_once_and_its_record_cannot_be_forged(tmp_path: Path) -> None:
    tokens = tmp_path / "tokens.yaml"
    tokens_file.add(tokens, Principal("alice", frozenset({Role.ADMIN}), hash=hash_of(ALICE)))
    settings = {"audit": {"events": WORDS}, "tokens_file": str(tokens), "failover": "manual", "tuning": TUNING}
    with running_cluster(tmp_path / "cluster", tls=True, settings={**settings, **PATIENT}) as cluster:
        audited = Audited(cluster, tokens)
        audited.expect("audit", "nodes", "keys", "tokens")
        audited.elected("node-1", "init")
        await _changes_and_logins(audited)
        await _a_switchover_and_a_killed_master(audited)
        waited = _an_outage_with_an_overflow(audited)
        _a_lost_answer_and_forgeries(audited, waited)
        await _calls_to_the_master_that_fail(audited)
        await _a_stop_and_audit_switched_off(audited)
        _read_as_a_user(audited)
        cluster.stop(timeout_s=PATIENCE_S)
        verify_node(cluster, cluster.master)


async def _changes_and_logins(audited: Audited) -> None:
    tokens_file.add(audited.tokens, Principal("shop", frozenset({Role.WRITER}), hash=hash_of(new_token())))
    for node in audited.cluster.nodes:
        nodes = yaml.safe_load(node.config_file.read_text())["nodes"]
        edit_config(node, nodes=[*nodes[:2], nodes[2] | {"priority": 0}])
    await reload(audited.cluster, *NODES)
    audited.expect("nodes", "tokens")
    assert audited.payloads("tokens", "node-2")[-1]["added"] == [{"name": "shop", "roles": ["writer"]}]
    for _ in range(5):
        audited.refuse_login("node-3")
    eventually_true(lambda: audited.rejected_logins("node-3") == 5, what="the refused logins are counted")


async def _a_switchover_and_a_killed_master(audited: Audited) -> None:
    cluster = audited.cluster
    audited.switchover("node-1", "node-2")
    [ended] = audited.payloads("switchover_ended", "node-1")
    assert ended.items() >= {"by": "alice", "to": "node-2", "result": "ok", "master": "node-2"}.items()
    audited.elected("node-2", "switchover")
    cluster.kill("node-2")
    for name in ("node-1", "node-3"):
        edit_config(cluster.node(name), failover="automatic")
        await reload(cluster, name)
        edit_config(cluster.node(name), failover="manual")  # for the next start
    audited.elected("node-1", "election")


def _an_outage_with_an_overflow(audited: Audited) -> list[AuditEvent]:
    """Return the events that waited on node-3."""
    cluster = audited.cluster
    audited.saved("node-3", lambda queue: not queue["events"])
    cluster.kill("node-1")
    for _ in range(5):
        assert not audited.command("node-3", control_pb2.PromoteRequest(timeout_ms=1, accept_data_loss=True))
    queue = audited.saved("node-3", lambda queue: sum(queue["dropped"].values()) == 4)
    cluster.kill("node-3")
    assert events(cluster.node("node-3")).count("audit_dropped") == 1
    tokens_file.remove(audited.tokens, "shop")
    cluster.start("node-2", "node-3", timeout_s=PATIENCE_S)
    assert audited.command("node-2", control_pb2.PromoteRequest(timeout_ms=LONG_MS))
    cluster.start("node-1", timeout_s=PATIENCE_S)
    audited.expected.update([("node-3", "promote"), ("node-3", "promote_ended")] * 3 + [("node-3", "dropped")])
    audited.expected.update([("node-2", "promote"), ("node-2", "promote_ended")])
    audited.expect("tokens")
    audited.elected("node-2", "promote")
    assert audited.payloads("tokens", "node-3")[-1]["removed"] == [{"name": "shop", "roles": ["writer"]}]
    assert audited.payloads("dropped", "node-3")[0]["events"] == {"promote": 2, "promote_ended": 2}
    failed, done = (audited.payloads("promote_ended", node)[-1] for node in ("node-3", "node-2"))
    assert failed.items() >= {"by": "alice", "accept_data_loss": True, "result": "error"}.items()
    assert done.items() >= {"by": "alice", "accept_data_loss": False, "result": "ok"}.items()
    return [AuditEvent(*each) for each in queue["events"]]


def _a_lost_answer_and_forgeries(audited: Audited, waited: list[AuditEvent]) -> None:
    audited.switchover("node-2", "node-1")  # this master has the ids only on its disk
    audited.elected("node-1", "switchover")
    again = encode_audit_request(AuditRequest("dev", "node-3", waited))
    assert audited.call("node-1", AUDIT.path, again, as_node="node-3") is grpc.StatusCode.OK
    forged = encode_audit_request(AuditRequest("dev", "node-3", [waited[0]._replace(id="0" * 32)]))
    assert audited.call("node-1", AUDIT.path, forged, as_node="node-2") is grpc.StatusCode.PERMISSION_DENIED
    assert audited.call("node-1", AUDIT.path, forged, token=TOKEN) is grpc.StatusCode.UNAUTHENTICATED
    for fields in {"id": f"replicad:audit:node-3:{'0' * 32}"}, {"id": "x", "headers": {"replicad:type": "audit"}}:
        post = public.PostRequest(**fields)
        code = audited.call("node-1", "/replicad.v1.Log/Post", post.SerializeToString(), token=TOKEN)
        assert code is grpc.StatusCode.INVALID_ARGUMENT
    audited.expect()


async def _calls_to_the_master_that_fail(audited: Audited) -> None:
    cluster, node = audited.cluster, audited.cluster.node("node-3")
    set_tuning(node.config_file, TUNING | {"audit_call_s": 0.0})
    now = datetime.now(UTC)
    authority, _ = pki.Authority.create(cluster.layout.pki, name="unused", days=pki.CA_DAYS, now=now)
    authority.issue(node.name, kind=pki.NODE, hosts=HOSTS, days=pki.MAX_DAYS, now=now, force=True)
    await reload(cluster, node.name)
    eventually_true(lambda: "audit events are waiting for" in node.log_file.read_text(), what="node-3 logs the delay")
    set_tuning(node.config_file, TUNING)
    await reload(cluster, node.name)
    audited.expect("keys", on=(node.name,))
    change = audited.payloads("keys", node.name)[-1]
    assert [list(entry) for entry in change["removed"] + change["added"]] == [["certificate"], ["certificate"]]


async def _a_stop_and_audit_switched_off(audited: Audited) -> None:
    cluster, file = audited.cluster, audited.cluster.node("node-3").config_file
    slow = ("audit_logins_s", "audit_flush_s", "stop_s")
    set_tuning(file, TUNING | dict.fromkeys(slow, 3600))
    await reload(cluster, "node-3")
    audited.refuse_login("node-3")
    cluster.stop("node-3", timeout_s=PATIENCE_S)
    assert audited.rejected_logins("node-3") == 6
    set_tuning(file, TUNING)
    edit_config(cluster.node("node-3"), audit={"events": []})
    cluster.start("node-3", timeout_s=PATIENCE_S)
    edit_config(cluster.node("node-2"), audit={"events": ["master"]})
    await reload(cluster, "node-2")
    audited.expect("audit", on=("node-2", "node-3"))
    assert audited.payloads("audit", "node-3")[-1].items() >= {"events": [], "before": WORDS}.items()


def _read_as_a_user(audited: Audited) -> None:
    records, cli = audited.records(), CommandLine.of(audited.cluster)
    epochs = Counter(json.loads(each.payload)["epoch"] for each in records if _kind(each)[1] == "elected")
    assert set(epochs.values()) == {1}
    assert not any(secret.encode() in each.payload for each in records for secret in (TOKEN, ALICE, hash_of(ALICE)[7:]))
    promotes = [each.id for each in records if _kind(each)[1] == "promote"]
    listing = ("list", "--level", "linearizable", "--header", "replicad:event=promote")
    assert [each["id"] for each in cli.objects(*listing, "--limit", "2")] == promotes[:2]
    assert [each["id"] for each in cli.objects(*listing, "-n", "2")] == promotes[-2:]
