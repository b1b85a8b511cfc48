"""A real kube-apiserver sends its audit events. Its own audit file is the source to compare with."""

from __future__ import annotations

import json
import ssl
import subprocess
from collections import Counter
from contextlib import closing, suppress
from http.client import HTTPSConnection

from tests.sources.rig import SHIPPERS, Rig, program
from tests.support.ports import free_ports
from tests.support.waiting import PATIENCE_S, eventually_true

POLICY = """
apiVersion: audit.k8s.io/v1
kind: Policy
rules:
  - {level: RequestResponse, resources: [{group: "", resources: [configmaps]}]}
  - {level: Request, resources: [{group: authorization.k8s.io}]}
  - {level: Metadata, omitStages: [RequestReceived]}
"""


def start_the_api_server(rig: Rig) -> int:
    """Return its port."""
    etcd, server = (program(SHIPPERS / "kubernetes/bin" / name) for name in ("etcd", "kube-apiserver"))
    port, *others = free_ports(3)
    clients, peers = (f"http://127.0.0.1:{each}" for each in others)
    urls = [f"--listen-client-urls={clients}", f"--advertise-client-urls={clients}", f"--listen-peer-urls={peers}"]
    rig.start("etcd", [etcd, *urls])
    subprocess.run(["openssl", "genrsa", "-out", rig.directory / "accounts.key"], check=True)
    (rig.directory / "users.csv").write_text("admin-token,anna,1,system:masters\n")
    (rig.directory / "audit-policy.yaml").write_text(POLICY)
    (rig.directory / "audit-webhook.yaml").write_text(rig.documented("kind: Config"))
    options = f"""
        --etcd-servers={clients} --secure-port={port} --bind-address=127.0.0.1 --advertise-address=127.0.0.1
        --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24 --cert-dir=certs
        --token-auth-file=users.csv --service-account-key-file=accounts.key --audit-log-path=audit.log
        --service-account-signing-key-file=accounts.key --service-account-issuer=https://issuer.invalid
        {rig.documented("--audit-policy-file").replace("/etc/kubernetes/", "")}
    """
    rig.start("kube-apiserver", [server, *options.split()])
    return port


def call(port: int, path: str, body: object = None, *, audit_id: str = "") -> int:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    headers = {"Authorization": "Bearer admin-token", "Content-Type": "application/json", "Audit-ID": audit_id}
    with (
        suppress(OSError),
        closing(HTTPSConnection("127.0.0.1", port, context=context, timeout=PATIENCE_S)) as connection,
    ):
        text = body if body is None or isinstance(body, str) else json.dumps(body)
        connection.request("POST" if body else "GET", path, text, headers)
        return connection.getresponse().status
    return 0


def comparable(event: str) -> str:
    """Return the event without the fields that it has only in the file, not in a list."""
    return json.dumps(json.loads(event) | {"kind": "", "apiVersion": ""}, sort_keys=True)


def test_every_audit_event_arrives_once_across_a_failover(rig: Rig) -> None:
    port, maps = start_the_api_server(rig), "/api/v1/namespaces/default/configmaps"
    eventually_true(lambda: call(port, "/api/v1/namespaces/default") == 200, what="the API server is ready")
    for number in range(600):
        assert call(port, maps, {"metadata": {"name": f"map-{number}"}}) == 201
        if number == 200:
            rig.kill_the_master()
        if number == 400:
            rig.gateway.kill()
            rig.gateway.keep_running()
    assert call(port, maps, {"metadata": {"name": "large"}, "data": {"text": "word " * 180_000}}) == 201
    for _ in range(3):
        assert call(port, "/version", audit_id="chosen-by-the-caller") == 200
    file = rig.directory / "audit.log"
    eventually_true(lambda: file.read_text().count("chosen-by-the-caller") == 3, what="the audit file is complete")
    source = Counter(comparable(line) for line in file.read_text().split("\n")[:-1])

    def stored() -> Counter[str]:
        parts: dict[str, bytes] = {}
        for record in rig.records():
            whole_id = record.id.rpartition(".")[0] if "part" in record.headers else str(record.offset)
            parts[whole_id] = parts.get(whole_id, b"") + record.payload
        return Counter(comparable(each.decode()) for each in parts.values() if each.endswith(b"}"))

    eventually_true(lambda: not source - stored(), what="all events have arrived")
    print(f"{source.total()} events")
    assert set(stored().values()) == {1}
    assert sum(record.headers == {"user": "anna", "verb": "create"} for record in rig.records()) > 2 * 600
    assert any("part" in record.headers for record in rig.records())


def test_a_caller_cannot_push_out_other_events_with_large_requests_of_brackets(rig: Rig) -> None:
    port = start_the_api_server(rig)
    eventually_true(lambda: call(port, "/api/v1/namespaces/default") == 200, what="the API server is ready")
    fields = {"manager": "x", "operation": "Update", "fieldsType": "FieldsV1", "fieldsV1": {"x": "HERE"}}
    review = {"metadata": {"managedFields": [fields]}, "spec": {"nonResourceAttributes": {"path": "/", "verb": "get"}}}
    body = json.dumps(review).replace('"HERE"', "[" + "[[[[[[[[[]]]]]]]]]," * 150_000 + "1]")
    for number in range(40):
        assert call(port, "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", body) == 201
        assert call(port, f"/api/v1/namespaces/innocent-{number}") == 404

    def innocent() -> int:
        return sum(b"/namespaces/innocent-" in record.payload for record in rig.records())

    eventually_true(lambda: innocent() == 40, what="the other events have arrived")
    assert sum(len(record.payload) for record in rig.records()) > 39 * 2_850_000
