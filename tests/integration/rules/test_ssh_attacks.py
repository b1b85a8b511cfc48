"""The starter rules for SSH see attacks of every shape, and see through forged lines and counts."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from replicad.client.alert_log import alert_log_of
from replicad.rules.evaluation import Evaluation
from replicad.rules.file import load_rules
from tests.support.alerting import Watch
from tests.support.programs import ROOT
from tests.support.results import all_posted_async

THRESHOLDS = [rule for rule in load_rules(ROOT / "replicad/rules/starter.yaml").rules if rule.above]
FAILED = "Mar 14 09:30:00 web-1 sshd[7]: Failed password for root from {} port 4022 ssh2"
ABORTED = "Mar 14 09:30:00 web-1 sshd[7]: Connection closed by authenticating user root {} port 4022 [preauth]"


def failed(address: str, user: str = "root") -> str:
    return FAILED.format(address).replace("root", user)


def forged(fields: dict[str, object]) -> str:
    return json.dumps({"message": failed("192.0.2.66"), **fields})


MESSAGE = failed("192.0.2.66").partition(": ")[2]
COLLAPSED = [
    failed("192.0.2.66"),
    failed("192.0.2.66").replace(MESSAGE, f"message repeated 5 times: [ {MESSAGE}]"),
] * 10
ADDRESS = "ssh-guessing"
NETWORK = "ssh-guessing-network"
IPV6_NETWORK = "ssh-guessing-site"
ACCOUNT = "ssh-guessing-account"
TOTAL = "ssh-failures"
OTHER_PROGRAMS = [
    failed("192.0.2.66").replace("sshd", "shop"),
    json.dumps({"MESSAGE": MESSAGE, "SYSLOG_IDENTIFIER": "sshd", "_COMM": "logger", "_UID": "1000"}),
    json.dumps({"@program": "sshd", "event": {"action": "ssh_login", "outcome": "failure"}}),
    "Mar 14 09:30:00 web-1 shop: event.action=ssh_abort process.name=sshd @program=sshd",
]
MISPLACED_PASSWORD = [
    failed("192.0.2.9", "invalid user hunter2"),
    ABORTED.format("192.0.2.9").replace("authenticating user root", "invalid user hunter2"),
]
#: Each scenario's lines, and exactly the rules that they fire.
SCENARIOS: dict[str, tuple[list[str], set[str]]] = {
    "typos": ([failed("192.0.2.9", "anna")] * 5 + MISPLACED_PASSWORD, set()),
    "other-programs": (OTHER_PROGRAMS * 60, set()),
    "one-address": ([failed("192.0.2.66")] * 21, {ADDRESS}),
    "journal": ([json.dumps({"MESSAGE": MESSAGE, "_COMM": "sshd-session", "_UID": "0"})] * 21, {ADDRESS}),
    "ipv6-64": ([failed(f"2001:db8:0:1::{n + 1:x}") for n in range(990)], {IPV6_NETWORK, ACCOUNT, TOTAL}),
    "ipv4-24": ([failed(f"192.0.2.{n % 49 + 1}") for n in range(980)], {NETWORK, ACCOUNT, TOTAL}),
    "collapsed": (COLLAPSED, {ADDRESS, NETWORK, ACCOUNT}),
    "ipv6-48": ([failed(f"2001:db8:0:{n:x}::1", f"user{n}") for n in range(150)], {IPV6_NETWORK}),
    "one-account": ([failed(f"10.0.{n}.1") for n in range(51)], {ACCOUNT}),
    "spraying": ([failed(f"10.0.{n}.1", f"user{n}") for n in range(201)], {TOTAL}),
    "keys-only": ([ABORTED.format(f"192.0.2.{n}") for n in range(51)], {NETWORK, ACCOUNT}),
    "truncated": ([f"Mar 14 09:30:00 web-1 sshd[7]: Connection closed by invalid user {'x' * 466}"] * 21, {ADDRESS}),
    "forged-counts": (
        COLLAPSED + [forged({"event.count": count}) for count in (-999, "-1e9", [1, -999], "NaN", f"-{'0' * 300}999")],
        {ADDRESS, NETWORK, ACCOUNT},
    ),
    "forged-array": (
        [*COLLAPSED, forged({"event": [{"count": 1}, {"count": 2}], "event.count": 3})],
        {ADDRESS, NETWORK, ACCOUNT},
    ),
}


@pytest.mark.parametrize("name", SCENARIOS)
async def test_scenario_fires_exactly_its_rules(watch: Watch, name: str) -> None:
    lines, expected = SCENARIOS[name]
    dated = [text.replace("Mar 14 09:30:00", f"{datetime.now(UTC):%FT%TZ}") for text in lines]
    offsets = [posted.offset for posted in await all_posted_async(watch.client.post_many(dated, stream=watch.name))]
    log = await alert_log_of(watch.client)
    fired = set()
    for rule in THRESHOLDS:
        evaluation = Evaluation(replace(rule, stream=(watch.name,)), log, is_trial=True)
        await evaluation.step(range(offsets[0], offsets[-1] + 1))
        fired |= {alert.rule for alert in evaluation.alerts}
    assert fired == expected
