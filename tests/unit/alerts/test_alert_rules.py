"""Check that every alerting rule is tested and documented, and that its description uses valid commands."""

import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from replicad.config.limits import Limits, Timeouts
from replicad.config.sections import keys_of
from replicad.process.events import EVENTS
from tests.support.programs import ROOT
from tests.support.prometheus import RULES, SECURITY_RULES
from tests.unit.docs.test_documentation import parse_command

HERE = Path(__file__).parent


def alerts_in(file: Path) -> dict[str, Any]:
    groups = yaml.safe_load(file.read_text())["groups"]
    return {rule["alert"]: rule for group in groups for rule in group["rules"] if "alert" in rule}


ALERTS = alerts_in(RULES) | alerts_in(SECURITY_RULES)


@pytest.mark.skipif(shutil.which("promtool") is None, reason="prometheus is not installed")
@pytest.mark.parametrize("file", ["days.yml", "minutes.yml", "security.yml", "security-days.yml"])
@pytest.mark.timeout(240)
def test_the_rules_pass_the_promtool_tests(file: str) -> None:
    ran = subprocess.run(["promtool", "test", "rules", file], cwd=HERE, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_every_alert_is_seen_firing_in_a_test() -> None:
    faults = re.findall(r"wait_for_alerts\((.*)", (ROOT / "tests/integration/monitoring/test_alerts.py").read_text())
    days = re.findall(r'alertname="\w+"|alertname: \w+\n +exp_alerts', (HERE / "days.yml").read_text())
    delivered = re.findall(r'\("Replicad\w+', (ROOT / "tests/third_party/recipes/test_security_alerts.py").read_text())
    simulated = (
        "ReplicadTwoMasters",
        "ReplicadLogForked",
        "ReplicadErasurePending",
        "ReplicadWriterRestrained",
        "ReplicadRecordsErased",
        "ReplicadTimestampOverdue",
        "ReplicadAuditorCheckFailed",
        "ReplicadAuditorSilent",
        "ReplicadArchiveCheckFailed",
        "ReplicadArchiveCheckSilent",
    )
    assert {*re.findall(r"Replicad\w+", " ".join(faults + days + delivered)), *simulated} == set(ALERTS)
    for name in simulated:
        assert f'alertname="{name}"' in (HERE / "minutes.yml").read_text() + (HERE / "security.yml").read_text()


@pytest.mark.parametrize("name", ALERTS)
def test_every_alert_starts_with_a_command_and_uses_only_existing_names(name: str) -> None:
    advice = ALERTS[name]["annotations"]["description"]
    assert advice.startswith("Run `")
    for program, *arguments in map(str.split, re.findall(r"`(.+?)`", advice)):
        assert program in ("replicad-cli", "systemctl", "journalctl", "df")
        if program == "replicad-cli":
            parse_command(arguments)
    assert set(re.findall(r"EVENT=(\w+)", advice)) <= set(EVENTS)
    assert set(re.findall(r"limits\.(\w+)", advice)) <= {key.name for key in keys_of(Limits)}
    assert set(re.findall(r"timeouts\.(\w+)", advice)) <= {key.name for key in keys_of(Timeouts)}
    assert all((ROOT / f"ansible/playbooks/{each}.yml").exists() for each in re.findall(r"(\w+) playbook", advice))


def test_the_page_lists_the_alerts_as_they_are() -> None:
    page = (ROOT / "docs/operate/prometheus.md").read_text()
    documented = re.findall(r"(?m)^\| (`Replicad\w+`) \| (\w+) \| (\w+) \|", page)
    assert documented == [(f"`{name}`", rule["labels"]["severity"], rule["for"]) for name, rule in ALERTS.items()]
