"""Tests for loading files at startup. Config errors are reported before errors in the files that the config names."""

from __future__ import annotations

import time
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path

import pytest

from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.dev import create
from replicad.errors import CertificateDateError, ConfigError
from replicad.process.logger import Logger
from replicad.process.systemd import Notifier
from replicad.security import tokens_file
from replicad.security.pki import BACKDATED
from replicad.security.roles import hash_of
from replicad.security.signing_key import generate
from replicad.server.daemon import startup
from tests.support.certificates import issue_node, new_ca, now

CONFIG = """\
cluster: example
node: node-1
role: {role}
listen: 0.0.0.0:6001
data_dir: data
key: node.key
tokens_file: tokens.yaml
tls:
  certificate: node-1.crt
  key: tls.key
  ca: ca.crt
  mutual_listen: 0.0.0.0:6101
nodes:
  - name: node-1
    address: log-1.example.org:6001
    mutual_address: log-1.example.org:6101
    public_key: {line}
"""


def faults_of(path: Path, env: Mapping[str, str] | None = None) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        startup.load_all(path, now_s=time.time(), env=env or {})
    return [line.removeprefix(f"{path}:").strip() for line in caught.value.faults]


@pytest.fixture
def config(tmp_path: Path) -> Path:
    """The config of a node whose files are all missing."""
    line = generate("node-1", tmp_path / "elsewhere.key")
    path = tmp_path / "replicad.yaml"
    path.write_text(CONFIG.format(role="master", line=line))
    return path


def file_errors(config: Path) -> list[str]:
    """Return the relevant part of the errors about the missing files."""
    directory = config.parent
    return [
        f"key: {directory}/node.key: no such key file",
        f"tls.certificate: {directory}/node-1.crt: no such file",
        f"tls.key: {directory}/tls.key: no such key file",
        f"tls.ca: {directory}/ca.crt: no such file",
        f"tokens_file: {directory}/tokens.yaml: no such tokens file",
    ]


def test_errors_of_all_files_are_reported_together_with_their_config_keys(config: Path) -> None:
    assert [fault.partition(";")[0] for fault in faults_of(config)] == file_errors(config)


def test_the_errors_of_the_config_itself_come_first(config: Path) -> None:
    config.write_text(config.read_text().replace("role: master", "role: slave") + "colour: red\n")
    role, colour = faults_of(config)
    assert role.startswith("3: role: invalid value: 'slave'")
    assert colour.startswith("18: colour: no such key")


def test_a_wrong_key_and_an_invalid_tokens_file_are_reported_with_config_keys(config: Path) -> None:
    tokens = config.parent / "tokens.yaml"
    tokens_file.add(tokens, Principal("shop", frozenset({Role.WRITER}), hash_of("t")))
    tokens.write_text(tokens.read_text().replace("writer", "writr"))
    generate("node-1", config.parent / "node.key")
    key, *_, entry = faults_of(config)
    assert key.startswith("key: the key file for node node-1 has public key node-1+")
    assert entry.startswith(
        f"tokens_file: {tokens}:5: principals[0].roles: invalid entry: 'writr'; did you mean writer?"
    )


def test_an_error_of_a_key_from_systemd_names_its_file(config: Path, tmp_path: Path) -> None:
    credential = tmp_path / "credentials" / "node.key"
    credential.parent.mkdir()
    credential.write_text("no key")
    config.write_text(config.read_text().replace("key: node.key\n", ""))
    [key, *_] = faults_of(config, {"CREDENTIALS_DIRECTORY": str(credential.parent)})
    assert key.startswith(f"key: {credential}: file is accessible by group or others")


# --- a start that waits -----------------------------------------------------------------------------------------------


class FakeSystemd(Notifier):
    """A fake service manager that records its notifications."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def _send(self, state: str) -> None:
        self.lines.append(state)


class Lines(Logger):
    """A logger that collects warning messages."""

    def __init__(self) -> None:
        self.texts: list[str] = []

    def warning(self, event: str, text: str = "", /, **fields: object) -> None:
        self.texts.append(f"{event}: {text}")


@pytest.fixture
def complete(tmp_path: Path) -> Path:
    """The config of a node whose certificate becomes valid in three minutes and expires after a day."""
    line = generate("node-1", tmp_path / "node.key")
    shown = issue_node(new_ca(tmp_path / "pki"), "node-1", days=1, at=now() + BACKDATED + timedelta(minutes=3))
    for name, file in (("node-1.crt", shown.certificate), ("tls.key", shown.key), ("ca.crt", shown.ca)):
        assert file
        file.rename(tmp_path / name)
    text = CONFIG.format(role="master", line=line).replace("tokens_file: tokens.yaml\n", "")
    path = tmp_path / "replicad.yaml"
    path.write_text(text)
    return path


@pytest.mark.parametrize(
    ("from_s", "step_s", "fault"),
    [(0, 60, "is not valid before"), (3 * 86_400, -86_400, "expired on")],
    ids=["a clock that is behind", "a clock that is ahead"],
)
def test_a_start_waits_while_only_the_dates_of_the_certificate_are_wrong(
    complete: Path, from_s: int, step_s: int, fault: str
) -> None:
    notifier, journal, clock_s = FakeSystemd(), Lines(), [time.time() + from_s]

    def pause(_: float) -> None:
        clock_s[0] += step_s

    setup = startup.load_when_valid(complete, notifier=notifier, journal=journal, clock=lambda: clock_s[0], pause=pause)
    assert setup.identity is not None
    [text] = journal.texts  # once, however often it checks
    assert text.startswith(
        f"waiting_for_certificate: {complete}: tls.certificate: {complete.parent}/node-1.crt: 'CN=node-1' "
    )
    assert fault in text
    waits = [line for line in notifier.lines if line.startswith("STATUS=waiting to start: ")]
    assert len(waits) == notifier.lines.count("EXTEND_TIMEOUT_USEC=15000000") > 1


def test_replacing_the_certificate_does_not_abort_a_waiting_start(complete: Path) -> None:
    key, steps = complete.parent / "tls.key", iter((0, 1, 2))
    content = key.read_bytes()

    def pause(_: float) -> None:
        key.write_bytes(content if next(steps) else b"half of a k")

    clock = iter((time.time(), time.time(), time.time() + 3600))
    journal = Lines()
    setup = startup.load_when_valid(
        complete, notifier=FakeSystemd(), journal=journal, clock=lambda: next(clock), pause=pause
    )
    assert setup.identity is not None
    assert ["is not valid before" in journal.texts[0], "is corrupt or not a PEM private key" in journal.texts[1]] == [
        True,
        True,
    ]


def test_a_start_does_not_wait_when_something_else_is_wrong_too(complete: Path) -> None:
    (complete.parent / "node.key").unlink()
    with pytest.raises(ConfigError) as caught:
        startup.load_when_valid(complete, notifier=FakeSystemd(), journal=Lines())
    assert type(caught.value) is not CertificateDateError
    assert len(caught.value.faults) == 2


def test_node_without_authentication_must_ask_for_it(tmp_path: Path) -> None:
    path = create(tmp_path, ports=[6001], mark=False).nodes[0].config_file
    [fault] = faults_of(path)
    assert "AUTH_TOKEN" in fault
    assert "allow_anonymous: true" in fault
    assert startup.load_all(path, now_s=time.time(), env={"AUTH_TOKEN": "a-shared-token"}).config.auth_token
    path.write_text(f"{path.read_text()}allow_anonymous: true\n")
    assert startup.load_all(path, now_s=time.time(), env={}).config.allow_anonymous
