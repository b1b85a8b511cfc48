"""The commands, the daily review and the starter rules."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import requests

from replicad.client import AsyncClient
from replicad.client.alert_log import STREAM, alert_log_of, search_of
from replicad.client.alerts import sentence_of
from replicad.dev import DevCluster
from replicad.errors import ExitCode
from replicad.rules import review
from replicad.rules.evaluation import Evaluation
from replicad.rules.file import load_rules
from tests.support.alerting import Watch
from tests.support.commandline import CommandLine
from tests.support.gateway import TOKEN, running_gateway
from tests.support.programs import ROOT
from tests.support.queries import checked_parse, event_with
from tests.support.waiting import eventually_true

REFUND = {"query": "action:refund", "show": ["user"]}
STARTER = {rule.name: rule for rule in load_rules(ROOT / "replicad/rules/starter.yaml").rules}


@pytest.fixture
def cli(cluster: DevCluster, watch: Watch) -> CommandLine:
    return CommandLine.of(cluster).with_env(**watch.environment)


async def test_alert_is_raised_acknowledged_and_proved(watch: Watch, cli: CommandLine, tmp_path: Path) -> None:
    rule = f"{watch.name}-refund"
    await watch.start(refund=REFUND, typo={"query": "acton:refund"})
    await watch.post({"action": "refund", "user": "mira\x1b[2J"}, {"action": "order"})
    size = (await watch.client.status()).commit_size
    tried = cli.run("rules", "test", str(watch.path), "--output=json")
    assert [trial["alerts"] for trial in tried.objects] == [1, 0]
    assert "acton" in tried.err
    assert "history" not in tried.err
    assert ((await watch.client.status()).commit_size, watch.receiver.messages) == (size, [])

    assert cli.run("rules", "run", str(watch.path)).code == 0
    assert cli.run("count", "--rule", rule).out == "1\n"
    assert cli.run("list", "--rule", rule, "user:bo").out == ""
    assert cli.run("list", "--rule", "absent").code == ExitCode.NOT_FOUND
    assert "user=mira\\x1b[2J" in cli.run("alerts", "--rule", rule).out
    [alert] = cli.run("alerts", "--rule", rule, "--output=json").objects
    assert cli.run("alerts", "ack", str(alert["offset"]), str(alert["record"]), "note").code == ExitCode.NOT_FOUND
    assert cli.run("alerts", "ack", str(alert["offset"]), "INC-7").code == 0
    assert cli.run("alerts", "--rule", rule).out == ""
    assert cli.run("alerts", "--rule", rule, "--all", "--output=json").objects[0]["note"] == "INC-7"

    assert cli.run("alerts", "sign", "today", "early").code == ExitCode.USAGE
    assert cli.run("alerts", "sign", "yesterday", "=cmd()").code == 0
    assert "'=cmd()" in cli.run("alerts", "report", "--output=csv").out
    (tmp_path / "evidence").write_text(cli.run("alerts", "report", "--output=evidence").out)
    (tmp_path / "policy").write_text(cli.run("policy").out)
    assert cli.run("verify-receipt", str(tmp_path / "evidence"), "--policy", str(tmp_path / "policy")).code == 0


async def test_alerts_are_listed_and_acknowledged_over_http(watch: Watch, cluster: DevCluster, tmp_path: Path) -> None:
    rule = f"{watch.name}-refund"
    await watch.start(refund=REFUND)
    await watch.post({"action": "refund", "user": "mira"}, {"action": "refund", "user": "bo"})
    await watch.run()
    with running_gateway(tmp_path, cluster.client_env()) as gateway, requests.Session() as http:
        http.trust_env = False
        http.headers["Authorization"] = f"Bearer {TOKEN}"
        assert http.get(f"{gateway.url}/v1/rules").json()["rules"] == [{"name": rule, "stream": watch.name, **REFUND}]
        page = http.get(f"{gateway.url}/v1/alerts", params={"rule": rule, "limit": "1"}).json()
        [alert] = page["alerts"]
        assert (alert["values"], page["has_more"]) == ({"user": "bo"}, True)
        url = f"{gateway.url}/v1/alerts/acknowledge"
        body: dict[str, Any] = {"alerts": [alert["offset"]], "note": "done"}
        assert http.post(url, data=json.dumps(body), headers={"Content-Type": "text/plain"}).status_code == 400
        for key, wrong in (("alerts", ["1"]), ("alerts", ()), ("note", 7), ("note", "\ud800")):
            assert http.post(url, json=body | {key: wrong}).status_code == 400
        assert http.post(url, json=body).status_code == 200
    assert [alert.values for alert in await watch.client.alerts(rule=rule)] == [{"user": "mira"}]


async def test_pass_fails_while_a_destination_is_not_set(watch: Watch, cli: CommandLine) -> None:
    await watch.start(refund=REFUND)
    assert watch.name in cli.with_env(**{watch.name: ""}).run("rules", "run", str(watch.path)).err
    result = cli.with_env(**{watch.name: "nonsense://SECRET"}).run("rules", "test", "--check", str(watch.path))
    assert result.code == ExitCode.CONFIG
    assert "SECRET" not in result.err


async def test_report_counts_only_what_came_after_its_subject(watch: Watch, other: AsyncClient) -> None:
    today = datetime.now(UTC).date()
    await watch.start(refund=REFUND, orders={"query": "action:order", "review": "daily"})
    [offset, _] = await watch.post({"action": "refund"}, {"action": "order"})
    key = f"{watch.name}-refund/match/{offset}"
    for guess in range(offset + 20, offset + 40):
        await other.post({"type": "acknowledgment", "alert": guess, "key": key}, stream=STREAM)
    for payload in ({"type": "signature", "day": today}, {"type": "signature", "day": []}, "type=signature"):
        await other.post(payload, stream=STREAM)
    await watch.run()
    log = await alert_log_of(other)
    [alert] = await other.alerts(rule=f"{watch.name}-refund")
    assert (alert.offset in range(offset + 20, offset + 40), alert.key) == (True, key)
    rows = await review.report(other, log, today - timedelta(days=2), today + timedelta(days=9))
    assert (len(rows), rows[0].evaluated, rows[-1].evaluated, rows[-1].signatures) == (3, "no", "pending", [])

    tomorrow_ms = time.time_ns() // 10**6 + 86_400_000
    own = await alert_log_of(watch.client)
    await review.summarize_days(own, load_rules(watch.path), now_ms=tomorrow_ms, lagging=[])
    await other.acknowledge(alert.offset, note="done")
    [row] = await review.report(other, log, today, today + timedelta(days=1))
    assert (row.evaluated, row.open, row.reviewed) == ("yes", rows[-1].open - 1, {f"{watch.name}-orders": 1})


async def test_writer_can_neither_close_an_alert_unread_nor_displace_a_signature(
    watch: Watch, other: AsyncClient
) -> None:
    await watch.start(refund=REFUND)
    await watch.post({"action": "refund"})
    await watch.run()
    [alert] = await watch.alerts()
    await other.post({"type": "acknowledgment", "alert": alert.offset, "key": alert.key}, stream=STREAM)
    assert len(await watch.client.alerts(rule=alert.rule)) == 1
    day = datetime.now(UTC).date() - timedelta(days=3)
    for client in (other, watch.client, other):
        await review.sign(client, await alert_log_of(client), day, "reviewed")
    [row] = await review.report(other, await alert_log_of(other), day, day + timedelta(days=1))
    assert [entry.author for entry in row.signatures] == ["other", (await watch.client.principal()).name]


async def test_threshold_names_its_sum_and_links_to_its_group(watch: Watch) -> None:
    await watch.start(spent={"query": "a:1 OR b:1", "by": ["user"], "sum": "amount", "above": 9, "within": "1h"})
    [_, offset] = await watch.post({"b": 1, "user": "bo", "amount": 1}, {"a": 1, "user": 'm"*', "amount": 10})
    await watch.run()
    [alert] = await watch.client.alerts(rule=f"{watch.name}-spent")
    assert "the sum of amount in 1 record:" in sentence_of(alert)
    query = dict(search_of(alert))["q"]
    assert [record.offset async for record in watch.client.list(query=query, stream=watch.name)] == [offset]


async def test_repeated_passes_send_a_heartbeat(watch: Watch, cluster: DevCluster) -> None:
    await watch.start(refund=REFUND)
    heartbeat = {"REPLICAD_HEARTBEAT_URL": f"http://{watch.receiver.address}/beat"}
    command = [sys.executable, "-m", "replicad.cli", "rules", "run", str(watch.path), "--every", "1s"]
    environment = os.environ | cluster.client_env() | watch.environment | heartbeat
    runner = await asyncio.create_subprocess_exec(*command, env=environment)
    try:
        await asyncio.to_thread(eventually_true, lambda: len(watch.receiver.visits) > 1, what="two heartbeats")
    finally:
        runner.terminate()
        await runner.wait()


def line(program: str, message: str) -> bytes:
    return f"{datetime.now(UTC):%FT%TZ} web-1 {program}[7]: {message}".encode()


FAILED = line("sshd", "Failed password for mira from 192.0.2.7 port 4022 ssh2")
ACCEPTED = line("sshd", "Accepted publickey for root from 192.0.2.7 port 4022 ssh2")
SUDO = "mira : %sTTY=pts/0 ; PWD=/ ; USER=root ; COMMAND=/bin/ls"
NEW_USER = "new user: name=eve, UID=%d, GID=0, home=/home/eve, shell=/bin/sh, from=none"
TRAIL = {"eventSource": "cloudtrail.amazonaws.com", "eventName": "StopLogging", "userIdentity": {"type": "Root"}}
LOGIN = TRAIL | {
    "eventName": "ConsoleLogin",
    "userIdentity": {"type": "IAMUser", "userName": "mira"},
    "responseElements": {"ConsoleLogin": "Success"},
}
KUBERNETES = {"auditID": "1", "verb": "create", "user": {"username": "mira"}, "responseStatus": {"code": 201}}
#: For each rule, an event that it selects and a similar one that it does not.
SAMPLES: dict[str, tuple[Any, Any]] = {
    "ssh-guessing": (FAILED, FAILED.replace(b"sshd", b"app")),
    "ssh-guessing-network": (FAILED, ACCEPTED),
    "ssh-guessing-site": (FAILED.replace(b"192.0.2.7", b"2001:db8::7"), FAILED),
    "ssh-guessing-account": (FAILED, FAILED.replace(b"mira", b"invalid user hunter2")),
    "ssh-failures": (FAILED, ACCEPTED),
    "ssh-new-address": (ACCEPTED, FAILED),
    "ssh-root-password": (ACCEPTED.replace(b"publickey", b"password"), ACCEPTED),
    "ssh-logs-missing": (ACCEPTED, line("sshd", "Server listening on :: port 22.")),
    "sudo-denied": (line("sudo", SUDO % "user NOT in sudoers ; "), line("sudo", SUDO % "")),
    "sudo-unreadable": (line("app", f"sudo: {SUDO % ''}"), line("sudo", SUDO % "")),
    "sudo-use": (line("sudo", SUDO % ""), ACCEPTED),
    "account-created": (line("useradd", NEW_USER % 1001), line("userdel", "delete user 'eve'")),
    "account-with-uid-0": (line("useradd", NEW_USER % 0), line("useradd", NEW_USER % 1001)),
    "admin-group-joined": (line("usermod", "add 'eve' to group 'sudo'"), line("usermod", "add 'eve' to group 'audio'")),
    "aws-trail-changed": (TRAIL, TRAIL | {"errorCode": "AccessDenied"}),
    "aws-root-use": (TRAIL, TRAIL | {"eventType": "AwsServiceEvent"}),
    "aws-login-without-mfa": (
        LOGIN | {"additionalEventData": {"MFAUsed": "No"}},
        LOGIN | {"additionalEventData": {"MFAUsed": "Yes"}},
    ),
    "aws-denials": (TRAIL | {"errorCode": "Client.UnauthorizedOperation"}, TRAIL | {"errorCode": "NoSuchBucket"}),
    "kubernetes-exec": (
        KUBERNETES | {"objectRef": {"resource": "pods", "subresource": "exec"}},
        KUBERNETES | {"objectRef": {"resource": "pods", "subresource": "log"}},
    ),
    "kubernetes-cluster-role-bound": (
        KUBERNETES | {"objectRef": {"resource": "clusterrolebindings"}},
        KUBERNETES | {"objectRef": {"resource": "clusterrolebindings"}, "responseStatus": {"code": 403}},
    ),
}
AUDIT_SAMPLES: dict[str, tuple[Any, Any]] = {
    "replicad-settings-changed": ({"event": "tokens", "added": [{"name": "a"}]}, {"event": "tokens", "present": [1]}),
    "replicad-failed-logins": ({"event": "logins", "count": 101}, {"event": "read", "count": 101}),
}


def test_each_starter_rule_has_samples() -> None:
    assert STARTER.keys() == SAMPLES.keys() | AUDIT_SAMPLES.keys()


@pytest.mark.parametrize("name", AUDIT_SAMPLES)
def test_starter_rule_selects_its_audit_event(name: str) -> None:
    condition = checked_parse(STARTER[name].query)
    selected, ignored = AUDIT_SAMPLES[name]
    assert condition.matches(event_with(selected, headers={"replicad:event": str(selected["event"])}))
    assert not condition.matches(event_with(ignored, headers={"replicad:event": str(ignored["event"])}))
    assert not condition.matches(event_with(json.dumps({"replicad:event": selected["event"]}).encode()))


@pytest.mark.parametrize("name", SAMPLES)
async def test_starter_rule_fires_on_its_event_only(watch: Watch, name: str) -> None:
    rule = STARTER[name]
    if rule.silent_s or rule.review:
        assert [checked_parse(rule.query).matches(event_with(event)) for event in SAMPLES[name]] == [True, False]
        return
    log = await alert_log_of(watch.client)
    for event, alerts in zip(SAMPLES[name][::-1], (0, 1), strict=True):
        posts = [watch.client.post(event, stream=watch.name) for _ in range((rule.above or 0) + 1)]
        offsets = [posted.offset for posted in await asyncio.gather(*posts)]
        evaluation = Evaluation(replace(rule, stream=(watch.name,)), log, is_trial=True)
        await evaluation.step(range(min(offsets), max(offsets) + 1))
        assert len(evaluation.alerts) == alerts
