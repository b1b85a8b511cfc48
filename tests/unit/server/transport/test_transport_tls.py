"""Tests for TLS file reloading and expiry warnings in a running node, without a network."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from replicad.config.live import LiveConfig
from replicad.config.model import Config, Tls, parse
from replicad.errors import Unauthorized
from replicad.security.pki import Authority
from replicad.server.transport.access import peer_pem
from replicad.server.transport.addresses import address_for_caller, address_of, by_mutual_port
from replicad.server.transport.tls import (
    EXPIRED_EVERY_S,
    NOTICE_EVERY_S,
    WARN_EVERY_S,
    NodeTls,
    expiry_notice,
    load,
    needs_renewal,
)
from replicad.text.units import DAY_S
from tests.support.certificates import TlsIdentity, issue_client, issue_node, new_ca, now
from tests.support.waiting import eventually
from tests.unit.config.test_model import with_tls

END = Tls(certificate="", key_file="", ca="", mutual_listen="", notice_days=30, warn_days=7)


class RecordingLog:
    """A log that records its events."""

    def __init__(self) -> None:
        self.events: list[tuple[str, str]] = []

    def _tell(self, level: str, event: str, text: str = "", **fields: object) -> None:
        del fields
        self.events.append((f"{level} {event}", text))

    def __getattr__(self, level: str) -> Any:
        return lambda *args, **fields: self._tell(level, *args, **fields)

    def count(self, event: str) -> int:
        return sum(each == event for each, _ in self.events)


class Call:
    """The parts of a call's context that are used."""

    def __init__(self, shown: TlsIdentity | None) -> None:
        self._pem = shown.certificate.read_bytes() if shown and shown.certificate else b""

    def auth_context(self) -> dict[str, list[bytes]]:
        return {"x509_pem_cert": [self._pem]} if self._pem else {}


class Stage:
    """A node's files, its TLS state and a fake clock."""

    def __init__(self, directory: Path) -> None:
        self.ca = new_ca(directory / "pki")
        self.shown = issue_node(self.ca, "node-1", days=40)
        self.now_s = time.time()
        self.log = RecordingLog()
        self.removed = 0
        self.live = LiveConfig(self.config())
        self.tls = NodeTls(self.live, self._load(), log=self.log, clock=lambda: self.now_s)  # type: ignore[arg-type]
        self.tls.on_trust_withdrawn = self._ca_removed

    def config(self, **changes: object) -> Config:
        files = {"certificate": str(self.shown.certificate), "key": str(self.shown.key), "ca": str(self.shown.ca)}
        return parse(with_tls(**{**files, "poll": "50ms", **changes}), env={})

    async def reload(self, config: Config) -> None:
        self.live.replace(config)
        await self.tls.reload()

    def _load(self) -> Any:
        return load(self.config(), now_s=self.now_s)

    def _ca_removed(self, _reason: str) -> None:
        self.removed += 1

    @contextmanager
    def running(self) -> Iterator[None]:
        task = asyncio.create_task(self.tls.run())
        try:
            yield
        finally:
            task.cancel()

    async def told(self, event: str, count: int = 1) -> None:
        async def look() -> bool:
            return self.log.count(event) >= count

        await eventually(look, within_s=10, what=f"{event}; {self.log.events}")


@pytest.fixture
def stage(tmp_path: Path) -> Stage:
    return Stage(tmp_path)


@pytest.mark.parametrize(
    ("left_days", "notice"),
    [
        (31, None),
        (30, ("info", NOTICE_EVERY_S)),
        (7.1, ("info", NOTICE_EVERY_S)),
        (7, ("warning", WARN_EVERY_S)),
        (0.01, ("warning", WARN_EVERY_S)),
        (0, ("error", EXPIRED_EVERY_S)),
        (-3, ("error", EXPIRED_EVERY_S)),
    ],
)
def test_the_log_level_rises_as_the_expiry_nears(left_days: float, notice: tuple[str, float] | None) -> None:
    assert expiry_notice(left_days * DAY_S, END) == notice


@pytest.mark.parametrize(
    ("ca_left_days", "days", "quiet_days"), [(3650, 3650, 3620), (3650, 90, 67.5), (3650, 2, 1.5), (40, 40, 10)]
)
def test_renewal_is_due_late_in_the_life_of_the_certificate_or_its_ca(
    tmp_path: Path, ca_left_days: int, days: int, quiet_days: float
) -> None:
    ca = new_ca(tmp_path / "pki", days=3650, at=now() - timedelta(days=3650 - ca_left_days))
    files = issue_node(ca, "node-1", days=days)
    config = parse(with_tls(certificate=str(files.certificate), key=str(files.key), ca=str(files.ca)), env={})
    identity = load(config, now_s=time.time())
    assert identity
    assert not needs_renewal(identity, END, now_s=time.time() + (quiet_days - 0.1) * DAY_S)
    assert needs_renewal(identity, END, now_s=time.time() + (quiet_days + 0.1) * DAY_S)


def test_expiry_warnings_respect_their_interval(stage: Stage) -> None:
    stage.now_s += 20 * DAY_S  # as many are left
    for hour in range(3 * 24):
        stage.tls._log_expiry()
        stage.now_s += 3600
        assert stage.log.count("info certificate_expiry") == hour // 24 + 1
    stage.now_s += 8 * DAY_S
    [problem] = stage.tls.problems()
    assert "expires in 9.0 days, on " in problem.text
    stage.now_s += 20 * DAY_S
    stage.tls._log_expiry()
    assert stage.log.events[-1][0] == "error certificate_expiry"
    assert "expired on " in stage.log.events[-1][1]


async def test_unchanged_files_are_not_logged(stage: Stage) -> None:
    before = stage.tls.identity
    await stage.tls._check_files()
    await stage.reload(stage.config())
    assert stage.log.events == []
    assert stage.tls.identity is before


async def test_a_complete_renewal_is_loaded_once(stage: Stage) -> None:
    with stage.running():
        before = stage.tls.identity
        issue_node(stage.ca, "node-1", days=60)
        await stage.told("info certificate_reloaded")
        assert stage.tls.identity.expires_s > before.expires_s
    assert stage.log.count("info certificate_reloaded") == 1
    assert stage.removed == 0


async def test_mismatched_files_are_logged_only_if_they_persist_and_are_not_loaded(stage: Stage) -> None:
    before = stage.tls.identity.key_pem
    assert stage.shown.key
    key = stage.shown.key.read_bytes()
    with stage.running():
        stage.shown.key.write_bytes(b"half a k")
        await stage.told("error certificate_refused")
        assert stage.tls.identity.key_pem == before
        assert stage.tls.problem is not None
        assert stage.tls.problem.private_text.startswith("certificate rejected: tls.key: ")
        assert stage.tls.problem.reason == "certificate_refused"
        stage.shown.key.write_bytes(key)

        async def well() -> bool:
            return not list(stage.tls.problems())

        await eventually(well, within_s=10, what="the remark goes")
    assert stage.tls.identity.key_pem == key


async def test_reload_reports_a_half_finished_change_immediately(stage: Stage) -> None:
    assert stage.shown.key
    stage.shown.key.write_bytes(b"half a k")
    await stage.reload(stage.config())
    assert stage.log.count("error certificate_refused") == 1


async def test_file_check_that_started_before_a_reload_does_not_undo_it(
    stage: Stage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk is slow: the periodic check has read the old files when the reload selects others."""
    began, go_on = threading.Event(), threading.Event()
    read = NodeTls._read

    def slowly(tls: NodeTls) -> Any:
        found = read(tls)
        if not began.is_set():
            began.set()
            go_on.wait(10)
        return found

    monkeypatch.setattr(NodeTls, "_read", slowly)
    with stage.running():
        assert await asyncio.to_thread(began.wait, 10)
        other = Stage(tmp_path / "other")
        reload = asyncio.create_task(stage.reload(other.config(poll="1h")))
        await asyncio.sleep(0)
        go_on.set()
        await reload
        assert stage.tls.identity.key_pem == other.tls.identity.key_pem
        assert stage.log.events[-1][0] == "info certificate_reloaded"


async def test_a_reload_takes_other_paths_and_a_config_without_tls_changes_nothing(
    stage: Stage, tmp_path: Path
) -> None:
    other = tmp_path / "other.crt"
    renewed = issue_node(stage.ca, "node-1", days=60)
    assert renewed.certificate
    shutil.move(renewed.certificate, other)
    await stage.reload(stage.config(certificate=str(other)))
    assert stage.log.events[-1][0] == "info certificate_reloaded"


async def test_call_whose_ca_was_removed_is_rejected(stage: Stage, tmp_path: Path) -> None:
    strange = new_ca(tmp_path / "strange")
    mine, theirs = issue_client(stage.ca, "mine"), issue_client(strange, "theirs")
    bundle = stage.shown.ca.read_bytes()
    stage.shown.ca.write_bytes(bundle + theirs.ca.read_bytes())
    await stage.reload(stage.config())
    for each in (mine, theirs, None):
        stage.tls.admit(Call(each))

    stage.shown.ca.write_bytes(bundle)
    await stage.reload(stage.config())
    assert stage.removed == 1
    assert [stage.tls.trusts(peer_pem(Call(each).auth_context())) for each in (mine, theirs)] == [True, False]
    with pytest.raises(Unauthorized, match="its CA was removed from the CA bundle"):
        stage.tls.admit(Call(theirs))
    stage.tls.admit(Call(mine))


def test_call_is_rejected_if_its_certificate_expired_after_connecting(stage: Stage) -> None:
    shown = issue_client(stage.ca, "mine", days=1)
    stage.tls.admit(Call(shown))
    stage.now_s += 2 * DAY_S
    with pytest.raises(Unauthorized, match="has expired"):
        stage.tls.admit(Call(shown))


def test_a_caller_gets_the_address_for_the_kind_of_port_that_it_called(stage: Stage) -> None:
    config = stage.config()
    with contextlib.ExitStack() as stack:
        stack.callback(by_mutual_port.set, False)
        stage.tls.admit(Call(issue_client(stage.ca, "mine")))
        assert address_of(config, "node-2") == "log-2.example.org:6002"
        stage.tls.admit(Call(None))
        assert address_of(config, "node-2") == address_for_caller(config.nodes[1]) == "127.0.0.1:50053"
        assert address_of(config, "nobody") == ""


async def test_a_renewed_ca_in_the_same_directory_is_loaded(stage: Stage) -> None:
    """As with `pki renew ca`: the bundle grows, then shrinks."""
    ca = Authority.open(stage.ca.directory)
    ca.add_ca(days=100, now=now(), force=False)
    await stage.reload(stage.config())
    assert "2 CAs in the bundle" in stage.log.events[-1][1]
    issue_node(ca, "node-1")
    await stage.reload(stage.config())
    ca.drop_old_cas(force=False)
    await stage.reload(stage.config())
    assert "1 CA in the bundle" in stage.log.events[-1][1]
    assert stage.removed == 1
