"""Test that a config check run as root uses the settings of the corresponding systemd unit."""

import os
from pathlib import Path

from replicad.server.daemon import unit_check

TEMPLATE = Path(__file__).parents[4] / "packaging/systemd/replicad@.service"
DROP_IN = """
# /etc/systemd/system/replicad@log-1.service.d/override.conf
[Unit]
RequiresMountsFor=/srv/log
[Service]
ReadWritePaths=/srv/log \\
    /srv/more
ExecStart=
"""


def test_all_daemon_permissions_are_taken_from_the_unit_and_its_drop_ins() -> None:
    settings = unit_check.directives_of(TEMPLATE.read_text() + DROP_IN, instance="log-1")
    assert settings[-1] == "ReadWritePaths=/srv/log      /srv/more"
    assert {
        "User=replicad",
        "StateDirectory=replicad@log-1",
        "LoadCredential=node.key:replicad@log-1.key",
        "EnvironmentFile=-/etc/replicad/log-1.env",
        "CapabilityBoundingSet=",
        "ProtectSystem=strict",
        "SystemCallFilter=~@privileged @resources",
    } <= set(settings)
    names = {setting.partition("=")[0] for setting in settings}
    assert not names & {"Type", "ExecStart", "ExecReload", "Restart", "RestartSec", "RestartPreventExitStatus"}
    assert not names & {"NotifyAccess", "WatchdogSec", "TimeoutStartSec", "RequiresMountsFor", "Description"}


def test_a_config_without_a_unit_is_checked_as_the_caller(tmp_path: Path) -> None:
    """For example, a draft that configuration management validates before installing it."""
    assert unit_check.check(str(tmp_path / "replicad.yaml")) is None
    assert unit_check.check("/etc/replicad.yaml.new") is None
    assert os.path.lexists("/run/systemd/system") or unit_check.check("/etc/replicad.yaml") is None
