"""Tests for a packaged three-host TLS cluster, with a fourth host as the client."""

from __future__ import annotations

import json
import re
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest

from replicad.errors import ExitCode
from tests.packaging.cluster import (
    HOST_ADDRESSES,
    MASTER,
    NAMES,
    PYTHON,
    WITH_CREDENTIAL,
    WORKERS,
    ThreeHosts,
    documented,
)
from tests.packaging.lab import Failed, Host, properties
from tests.packaging.user import readme_block
from tests.support.programs import ROOT
from tests.support.waiting import eventually_true

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(300)]

BACK_S = 60.0  # the longest wait before a node is dialled again is 5 s; then it catches up
RELOADED_S = 30.0  # it takes a tenth of a second, but for a machine that boots other hosts meanwhile

#: Posts that continue until they are stopped: each on a new connection, and many on one connection.
#: Each answer is a line of /run/one or /run/line.
ONE_BY_ONE = """n=0; until [ -e /run/enough ]; do
    n=$((n+1)); replicad-cli post -w $w --output json "${prefix}one $n" >>/run/one || exit
done"""
A_STREAM = """n=0; until [ -e /run/enough ]; do
    n=$((n+1)); echo "${prefix}line $n"; sleep 0.05
done | replicad-cli post -w $w --output json --lines >>/run/line"""


def posted(three: ThreeHosts, kind: str) -> list[str]:
    return [text for text in three.client.listed(MASTER) if text.startswith(f"{kind} ")]


def answers(three: ThreeHosts, kind: str) -> int:
    """Return the number of acknowledged posts."""
    return int(three.desk.output(f"wc -l </run/{kind}"))


@contextmanager
def posts_going_on(three: ThreeHosts, *, w: str = "all", prefix: str = "") -> Iterator[Callable[[], None]]:
    """Post in the background; no post may fail. Yields a function that waits for more acknowledged posts."""

    def go_on() -> None:
        for kind in ("one", "line"):
            enough = answers(three, kind) + 2
            eventually_true(
                lambda kind=kind, enough=enough: answers(three, kind) >= enough,  # type: ignore[misc]
                within_s=RELOADED_S,
                what=f"posts of {kind} go on",
            )

    three.desk.ssh("rm -f /run/enough; : >/run/one; : >/run/line")
    address = f"export REPLICAD_ADDRESS={','.join(HOST_ADDRESSES.values())} w={w} prefix={prefix};"
    with ThreadPoolExecutor() as threads:
        running = [threads.submit(three.client.run, f"{address} {each}") for each in (ONE_BY_ONE, A_STREAM)]
        try:
            go_on()
            yield go_on
            go_on()
        finally:
            three.desk.ssh("touch /run/enough")
    for each in running:
        each.result()  # Failed, with what it said, if one post failed
    three.client.post("the end", w="all")
    for kind in ("one", "line"):
        texts = posted(three, prefix + kind)
        assert len(texts) >= answers(three, kind)
        assert texts == [f"{prefix}{kind} {number}" for number in range(1, len(texts) + 1)]


def shows_its_certificate(three: ThreeHosts, name: str) -> bool:
    """Return whether the node uses the latest certificate from the CA."""
    shown = ssl.get_server_certificate((three.by_name[name].address, 50052))
    return shown.split() == three.desk.output(f"cat pki/{name}.crt").split()


def journal(host: Host, event: str) -> list[str]:
    """Return the journal's messages of an event, with the command of README.Debian."""
    command = documented("journalctl -u replicad EVENT=certificate_reloaded").replace("certificate_reloaded", event)
    return [line for line in host.output(f"{command}; true").splitlines() if not line.startswith("-- ")]


def reload(host: Host) -> None:
    host.ssh(documented("systemctl reload replicad"))


def code(three: ThreeHosts, token: str, name: str) -> int:
    """Return the exit code of a call with that token."""
    command = f"AUTH_TOKEN={token} replicad-cli list --limit 1 --address {HOST_ADDRESSES[name]}"
    return three.client.run(command, check=False).returncode


def test_a_client_on_a_fourth_host_posts_to_all_three_and_reads_from_each(three: ThreeHosts) -> None:
    three.client.post("on three hosts", w="all")
    for name in NAMES:
        [record] = three.client.records(name, at_least=2)
        assert (record["text"], record["author"]) == ("on three hosts", "shop")


def test_caller_without_a_token_or_certificate_is_rejected(three: ThreeHosts) -> None:
    for name in NAMES:
        assert code(three, "''", name) == ExitCode.DENIED
    status = "replicad-cli status --timeout 2s --address"
    mutual = f"{status} {three.nodes[MASTER]['mutual_address']}"
    plain = f"REPLICAD_CA= AUTH_TOKEN= {status} {HOST_ADDRESSES[MASTER]}"
    for command in (mutual, plain):
        assert three.client.run(command, check=False).returncode == ExitCode.TRY_AGAIN
    assert journal(three.by_name[MASTER], "unauthorized") != []


def test_secrets_are_readable_only_by_users_that_need_them(three: ThreeHosts) -> None:
    for name, host in three.by_name.items():
        assert host.output("stat -c '%U:%G %a' /etc/replicad/node.key /etc/replicad/tokens.yaml").splitlines() == [
            "root:root 600",
            "root:replicad 640",
        ]
        credentials = "/run/credentials/replicad.service"
        assert host.output(f"cat {credentials}/node.key") == host.output("cat /etc/replicad/node.key")
        if name == WITH_CREDENTIAL:
            assert host.output("stat -c '%U:%G %a' /etc/credstore/replicad.tls.key") == "root:root 600"
            assert host.output(f"cat {credentials}/tls.key") == host.output("cat /etc/credstore/replicad.tls.key")
        else:
            assert host.output("stat -c '%U %a' /etc/replicad/tls.key") == "replicad 600"


def test_doctor_finds_a_healthy_node_and_a_file_that_only_the_unit_cannot_read(three: ThreeHosts) -> None:
    def findings(host: Host, user: str = "root") -> set[tuple[str, str]]:
        report = host.output(f"runuser -u {user} -- replicad-cli doctor --timeout 30s --output json; true")
        return {(each["check"], each["result"]) for each in map(json.loads, report.splitlines())}

    def failed(found: set[tuple[str, str]]) -> set[str]:
        return {check for check, result in found if result == "failed"}

    host = three.by_name[WITH_CREDENTIAL]
    as_root, as_daemon = findings(host), findings(host, "replicad")
    assert {(check, "ok") for check in ("key", "certificate", "service", "outbound", "peers")} <= as_root
    assert ("key", "skipped") in as_daemon
    assert failed(as_root | as_daemon) == set()
    host.ssh("chgrp root /etc/replicad/tokens.yaml")
    try:
        assert "service" in failed(findings(host))
    finally:
        host.ssh("chgrp replicad /etc/replicad/tokens.yaml")


def test_the_unit_serves_metrics_with_the_time_of_a_backup_by_root(three: ThreeHosts) -> None:
    host, token = three.by_name[MASTER], three.make_token("prometheus", "--role monitor")
    three.hand_out_tokens(MASTER)
    reload(host)
    host.ssh("replicad-cli backup --out /root/metrics.backup")

    def get(path: str, options: str = "") -> str:
        url = f"https://{HOST_ADDRESSES[MASTER].replace('50052', '9469')}{path}"
        return three.desk.output(f"curl -sS --cacert pki/ca.crt {options} {url}")

    def metrics() -> str:
        text = get("/metrics", f"-H 'Authorization: Bearer {token}'")
        return text if "\nreplicad_last_backup_timestamp_seconds " in text else ""

    assert "\nprocess_resident_memory_bytes " in eventually_true(metrics, what="the time of the backup")
    assert get("/livez") == "ok"
    assert "missing token" in get("/metrics")


def test_the_gateway_is_set_up_as_documented_and_reloads_its_certificate(three: ThreeHosts) -> None:
    page = (ROOT / "docs/operate/gateway.md").read_text()
    issue, install, settings, start, curl, *_ = re.findall(r"```\w+\n(.*?)```", page, re.DOTALL)
    desk = three.desk
    desk.ssh(f"echo {desk.address} gateway.example.org >>/etc/hosts; {issue}")
    desk.write("/etc/default/replicad-gateway", settings)
    desk.ssh(f"set -e; cd pki; {install} {start}")
    posted = json.loads(three.client.run(f"cd pki; {curl}").stdout)
    record = three.client.records(MASTER, at_least=posted["offset"] + 1)[-1]
    assert (record["id"], record["text"], record["author"]) == ("hello-1", "hello", "shop")

    pid = properties(desk, "replicad-gateway")["MainPID"]
    desk.ssh(f"set -e; replicad-cli pki renew gateway; cd pki; {install} systemctl reload replicad-gateway")
    renewed = desk.output("cat pki/gateway.crt").split()
    eventually_true(lambda: ssl.get_server_certificate((desk.address, 8443)).split() == renewed, what="the renewal")
    assert properties(desk, "replicad-gateway")["MainPID"] == pid


def test_the_gateways_user_cannot_read_a_nodes_secrets(three: ThreeHosts) -> None:
    files = "/etc/replicad/node.key /etc/replicad/tls.key /etc/replicad/tokens.yaml /var/lib/replicad/log.db"
    host = three.by_name[MASTER]
    user = properties(host, "replicad-gateway")["User"]
    assert host.output(f"runuser -u {user} -- cat {files} 2>&1; true").count("Permission denied") == 4


def test_certificates_are_renewed_by_a_reload_under_load(three: ThreeHosts) -> None:
    others = " ".join(name for name in NAMES if name != WITH_CREDENTIAL)
    with posts_going_on(three) as go_on:
        three.desk.ssh(f"replicad-cli pki renew {others}; replicad-cli pki renew --keep-key {WITH_CREDENTIAL}")
        for name, host in three.by_name.items():
            assert not shows_its_certificate(three, name)
            three.hand_out_certificate(name)
            reload(host)
            eventually_true(
                lambda name=name: shows_its_certificate(three, name),  # type: ignore[misc]
                within_s=RELOADED_S,
                what=f"the new certificate of {name}",
            )
            assert len(journal(host, "certificate_reloaded")) == 1
            go_on()
    for host in three.hosts:
        assert properties(host, "replicad")["NRestarts"] == "0"
        assert journal(host, "certificate_refused") == []


def test_a_new_tls_key_in_a_credential_needs_a_restart(three: ThreeHosts) -> None:
    name = WITH_CREDENTIAL
    host = three.by_name[name]
    three.desk.ssh(f"replicad-cli pki renew {name}")
    three.hand_out_certificate(name)
    reload(host)
    eventually_true(lambda: journal(host, "certificate_refused"), within_s=RELOADED_S, what="why it is not taken")
    three.client.post("with the certificate from before", w="all")

    host.ssh("systemctl restart replicad")
    assert shows_its_certificate(three, name)
    three.client.post("with a new TLS key", w="all")


def test_a_reload_adds_and_removes_tokens(three: ThreeHosts) -> None:
    guest = three.make_token("guest", "--role reader")
    for name, host in three.by_name.items():
        assert code(three, guest, name) == ExitCode.DENIED
        three.hand_out_tokens(name)
        reload(host)
        eventually_true(
            lambda name=name: code(three, guest, name) == 0,  # type: ignore[misc]
            within_s=RELOADED_S,
            what=f"{name} lets the guest in",
        )
    for name, host in three.by_name.items():
        host.ssh("replicad-cli tokens revoke guest --all --file /etc/replicad/tokens.yaml")
        assert host.output("stat -c '%U:%G %a' /etc/replicad/tokens.yaml") == "root:replicad 640"
        reload(host)
        eventually_true(
            lambda name=name: code(three, guest, name) == ExitCode.DENIED,  # type: ignore[misc]
            within_s=RELOADED_S,
            what=f"{name} lets the guest in no more",
        )
    three.client.post("the guest has left", w="all")


def test_unreadable_tokens_file_is_rejected_until_its_group_is_set(three: ThreeHosts) -> None:
    name = WORKERS[1]
    host = three.by_name[name]
    create = documented("replicad-cli tokens create shop --role writer --role reader --file tokens.yaml")
    host.ssh("rm /etc/replicad/tokens.yaml")
    token = host.output(create.replace("tokens.yaml", "/etc/replicad/tokens.yaml"))
    reload(host)
    eventually_true(lambda: journal(host, "reload_refused"), within_s=RELOADED_S, what="why it is not taken")
    assert "chgrp replicad /etc/replicad/tokens.yaml" in journal(host, "reload_refused")[-1]
    assert "reload rejected" in host.output("systemctl status replicad")
    assert code(three, token, name) == ExitCode.DENIED
    three.client.post("by the tokens from before", w="all")

    host.ssh(documented("chgrp replicad /etc/replicad/tokens.yaml"))
    reload(host)
    eventually_true(lambda: code(three, token, name) == 0, within_s=RELOADED_S, what="the new token to be taken")
    three.hand_out_tokens(name)
    reload(host)
    eventually_true(
        lambda: code(three, token, name) == ExitCode.DENIED, within_s=RELOADED_S, what="the tokens from before"
    )


def test_a_signing_key_is_replaced_by_the_documented_steps(three: ThreeHosts) -> None:
    name = WORKERS[1]
    host, before = three.by_name[name], three.nodes[name]["public_key"]
    token = three.client.run("echo $AUTH_TOKEN").stdout.strip()

    def run(command: str) -> dict[str, Any]:
        said: dict[str, Any] = json.loads(host.output(f"AUTH_TOKEN={token} {command} --output json"))
        return said

    def step(which: str) -> dict[str, Any]:
        """Run a step of the rotation. Repeat it while other nodes have not reached the required state."""
        command = documented(f"replicad-cli keys rotate {which} --key /etc/replicad/node.key")

        def taken() -> dict[str, Any] | None:
            try:
                return run(command)
            except Failed as exc:
                refused.append(str(exc))
                return None

        refused: list[str] = []
        try:
            return eventually_true(taken, within_s=RELOADED_S, what=f"keys rotate {which}")
        except AssertionError as exc:
            raise AssertionError(refused[-1]) from exc

    def introduce(said: dict[str, Any]) -> None:
        former = [{key: value for key, value in each.items() if value is not None} for each in said["former_keys"]]
        three.nodes[name] |= {"public_key": said["public_key"], "former_keys": former}
        for each, its_host in three.by_name.items():
            three.write_config(each)
            reload(its_host)

    introduce(step("prepare"))
    step("activate")
    host.ssh("systemctl restart replicad")
    three.client.post("acknowledged with a new key", w="all")
    retired = step("retire")
    assert [former["public_key"] for former in retired["former_keys"]] == [before]
    introduce(retired)
    eventually_true(
        lambda: run("replicad-cli keys rotate status")["next"].startswith("nothing"),
        within_s=RELOADED_S,
        what="the end of the rotation",
    )
    assert host.output("ls /etc/replicad/node.key*") == "/etc/replicad/node.key"
    three.client.post("the old key is gone", w="all")


def test_a_crashed_host_returns_and_catches_up_automatically(three: ThreeHosts) -> None:
    name = WORKERS[0]
    host = three.by_name[name]
    before = three.client.listed(name)
    host.die()
    three.client.post("while a host is down", w=2)

    host.boot(three.bridge)
    eventually_true(
        lambda: properties(host, "replicad")["ActiveState"] == "active",
        within_s=BACK_S,
        what=f"start of {name} at boot",
    )
    three.client.post("when it is back", w=3)
    assert three.client.listed(name) == [*before, "while a host is down", "when it is back"]


def test_the_masters_host_returns_from_a_crash_with_all_acknowledged_posts(three: ThreeHosts) -> None:
    name = three.client.wait_for_master()
    host, before = three.by_name[name], three.client.listed(name)
    host.die()
    three.client.post("to the elected master", w=2)
    host.boot(three.bridge)
    eventually_true(
        lambda: properties(host, "replicad")["ActiveState"] == "active", within_s=BACK_S, what=f"start of {name}"
    )
    three.client.post("on all hosts again", w=3)
    assert three.client.listed(name) == [*before, "to the elected master", "on all hosts again"]


HUGE_REQUEST = """
import grpc, sys
credentials = grpc.ssl_channel_credentials(open("pki/ca.crt", "rb").read())
channel = grpc.secure_channel(sys.argv[1], credentials, [("grpc.max_send_message_length", -1)])
channel.unary_unary("/grpc.health.v1.Health/Check")(bytes(600 << 20), timeout=60)
"""


def test_a_huge_request_without_a_token_is_not_buffered(three: ThreeHosts) -> None:
    name = three.client.wait_for_master()
    host = three.by_name[name]
    pid = properties(host, "replicad")["MainPID"]
    result = three.desk.ssh(f"{PYTHON} - {HOST_ADDRESSES[name]}", stdin=HUGE_REQUEST, check=False)
    assert "RESOURCE_EXHAUSTED" in result.stderr
    peak_kib = int(host.output(f"grep VmHWM /proc/{pid}/status").split()[1])
    assert peak_kib < 200 << 10


def test_the_checkpoint_timer_is_set_up_as_documented_and_fails_loudly_on_a_rewrite(three: ThreeHosts) -> None:
    desk, unit, state = three.desk, "replicad-checkpoint.service", "/var/lib/replicad-checkpoint/checkpoint"
    assert desk.ssh("systemctl is-enabled replicad-checkpoint.timer", check=False).stdout == "disabled\n"
    set_up = readme_block("replicad-checkpoint.timer", page="docs/use/receipts.md")
    three.client.run(f"set -e; export REPLICAD_ADDRESS={','.join(HOST_ADDRESSES.values())}\n{set_up}")
    eventually_true(
        lambda: "nothing to compare yet" in desk.output(f"journalctl -u {unit}"), what="the timer's first run"
    )
    three.client.post("after the first checkpoint", w="all")
    desk.ssh(f"systemctl start {unit}; systemctl start {unit}")
    assert "consistent: the log has" in desk.output(f"journalctl -u {unit}")
    assert "rewritten" not in desk.output("journalctl -p emerg")

    desk.ssh(f"sed -i '3s/.*/{'A' * 43}=/' {state}")  # as if the log had had other records
    assert desk.ssh(f"systemctl start {unit}", check=False).returncode
    assert properties(desk, unit)["ActiveState"] == "failed"
    eventually_true(lambda: "may have been rewritten" in desk.output("journalctl -p emerg"), what="the emergency")
    desk.ssh(f"test -s {state}.refused; systemctl disable --now replicad-checkpoint.timer")
