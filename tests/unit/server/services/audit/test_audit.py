"""Tests for turning events into audit records and queuing them."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from replicad.config.file import load_config
from replicad.config.live import LiveConfig
from replicad.config.model import Audit, Config, FormerKeyEntry, Retention
from replicad.config.principals import MAX_PRINCIPALS, Principal
from replicad.config.role import Role
from replicad.dev import create
from replicad.errors import BadRequest, Unavailable
from replicad.log.record import MAX_ID_BYTES, check_encoded_headers, id_fault
from replicad.log.streams import MAX_PATTERNS, Streams
from replicad.process.logger import get_logger
from replicad.security.roles import hash_of
from replicad.security.signing_key import load_signer
from replicad.server.services.audit.entries import KeysInUse
from replicad.server.services.audit.events import (
    AuditEvent,
    AuditRequest,
    audit_messages,
    decode_audit_request,
    encode_audit_request,
)
from replicad.server.services.audit.queue import FILE_NAME, AuditQueue
from replicad.server.services.audit.recorder import AuditRecorder
from tests.support import erasure
from tests.support.waiting import eventually

LOG = get_logger("test")
SHOP = Principal("shop", frozenset({Role.WRITER}), hash=hash_of("first"))
SHOWN = {"name": "shop", "roles": ["writer"]}


class Host:
    """The recorder of a node with this config, as after a start."""

    def __init__(self, config: Config) -> None:
        self.live, self.refused = LiveConfig(config), Counter[str]()
        keys = KeysInUse(load_signer(config.key_file, config.node), None)
        self.recorder = AuditRecorder(self.live, own_keys=lambda: keys, rejected_logins=lambda: self.refused, log=LOG)
        self.queue = self.recorder.queue
        self.reload()

    def reload(self, **changes: Any) -> None:
        self.live.replace(replace(self.live.config, **changes))


def taken(queue: AuditQueue) -> list[dict[str, Any]]:
    """Confirm all events, and return their payloads without the times."""
    payloads = [json.loads(event.payload) for event in queue.events]
    queue.confirm(len(payloads))
    return [{key: value for key, value in each.items() if key not in ("time", "since")} for each in payloads]


@pytest.fixture(scope="module")
def plain(tmp_path_factory: pytest.TempPathFactory) -> Config:
    layout = create(tmp_path_factory.mktemp("audit"), ports=[1, 2], token="", mark=False)
    return load_config(layout.nodes[0].config_file, env={})


@pytest.fixture
def config(plain: Config, tmp_path: Path) -> Config:
    wanted = Audit(("master", "nodes", "keys", "tokens", "logins"))
    return replace(plain, data_dir=str(tmp_path), audit=wanted, tokens_file="tokens.yaml", principals=(SHOP,))


@pytest.fixture
def host(config: Config) -> Host:
    made = Host(config)
    assert [each["event"] for each in taken(made.queue)] == ["audit", "nodes", "keys", "tokens"]
    return made


# --- ids and the wire ------------------------------------------------------------------------------------------------


def test_equal_events_get_different_ids_which_no_client_can_post(tmp_path: Path) -> None:
    queue = AuditQueue(tmp_path, log=LOG)
    queue.add("promote", {"by": "é\n"})
    queue.add("promote", {"by": "é\n"})
    request = AuditRequest("cluster", "n" * 64, queue.events)
    assert decode_audit_request(encode_audit_request(request)) == request
    messages = audit_messages(request.node, request.events)
    assert len({*messages.ids, *audit_messages("another", request.events).ids}) == 4
    for message_id, headers in zip(messages.ids, messages.headers, strict=True):
        assert len(message_id) <= MAX_ID_BYTES
        assert "reserved" in (id_fault(message_id) or "")
        with pytest.raises(ValueError, match="reserved"):
            check_encoded_headers(headers)


GOOD = AuditEvent("0" * 32, "promote", "{}")


@pytest.mark.parametrize(
    "events",
    [
        [],
        [GOOD] * 33,
        [GOOD._replace(id="node-2:" + "0" * 25)],
        [GOOD._replace(name="")],
        [GOOD._replace(payload="{\n}")],
        [GOOD._replace(payload="{" + " " * (32 << 10) + "}")],
    ],
)
def test_invalid_request_is_rejected(events: list[AuditEvent]) -> None:
    with pytest.raises(BadRequest):
        decode_audit_request(encode_audit_request(AuditRequest("cluster", "node-1", events)))


# --- the queue -------------------------------------------------------------------------------------------------------


async def test_a_restart_keeps_ids_and_the_number_of_dropped_events(tmp_path: Path) -> None:
    queue = AuditQueue(tmp_path, log=LOG, max_events=2)
    for name in ("first", "second", "late", "late", "later"):
        queue.add(name, {})
    assert (len(queue.events), queue.dropped) == (2, 3)
    await queue.save()
    again = AuditQueue(tmp_path, log=LOG, max_events=2)
    assert again.events == queue.events
    again.confirm(1)
    assert taken(again) == [{"event": "second"}, {"event": "dropped", "count": 3, "events": {"late": 2, "later": 1}}]
    assert not again.events


def test_event_that_the_master_would_reject_is_dropped(tmp_path: Path) -> None:
    queue = AuditQueue(tmp_path, log=LOG)
    queue.add("large", {"text": "x" * (32 << 10)})
    assert (queue.events, queue.dropped) == ([], 1)


async def test_corrupt_file_becomes_a_record_and_an_unwritable_one_stops_nothing(tmp_path: Path) -> None:
    queue, file = AuditQueue(tmp_path, log=LOG), tmp_path / FILE_NAME
    queue.add("first", {})
    await queue.save()
    file.write_bytes(file.read_bytes().replace(b"first", b"other"))
    queue = AuditQueue(tmp_path, log=LOG)
    file.unlink()
    file.mkdir()
    await queue.save()
    assert taken(queue) == [{"event": "queue_lost"}]


# --- what is recorded ------------------------------------------------------------------------------------------------


async def test_without_the_section_nothing_is_recorded_or_written(config: Config, tmp_path: Path) -> None:
    host = Host(replace(config, audit=Audit()))
    host.reload(principals=())
    host.refused["wrong"] += 1
    with host.recorder.command("promote", by="alice"):
        pass
    await host.recorder.close()
    assert host.recorder.waiting == 0
    assert not (tmp_path / FILE_NAME).exists()


async def test_a_failed_queue_write_is_retried(host: Host, tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).mkdir()  # no file can replace it
    host.queue.add("promote", {})
    await host.queue.save()
    (tmp_path / FILE_NAME).rmdir()
    await host.recorder.close()
    assert Host(host.live.config).queue.events == host.queue.events


def test_a_replaced_token_is_recorded_without_its_hash(host: Host) -> None:
    host.reload(principals=(replace(SHOP, hash=hash_of("second")),), auth_token="shared")
    shared = {"name": "token", "roles": sorted(Role)}
    assert taken(host.queue) == [{"event": "tokens", "removed": [SHOWN], "added": [shared, SHOWN]}]
    assert hash_of("second")[7:] not in json.dumps(host.queue.recorded_config)
    host.reload()
    assert not host.queue.events


async def test_changes_while_the_node_was_stopped_are_recorded_once_even_if_audit_is_off(host: Host) -> None:
    await host.recorder.close()
    own, other = host.live.config.nodes
    nodes = (replace(own, former_keys=(FormerKeyEntry("old", 7),)), replace(other, voter=False))
    edited = replace(host.live.config, nodes=nodes, principals=(), audit=Audit())
    host = Host(edited)
    was = {"name": "node-2", "address": "127.0.0.1:2", "voter": True, "priority": 1}
    assert taken(host.queue) == [
        {"event": "audit", "events": [], "before": ["master", "nodes", "keys", "tokens", "logins"]},
        {"event": "nodes", "removed": [was], "added": [was | {"voter": False}]},
        {"event": "keys", "added": [{"former_key": "old", "until": 7}]},
        {"event": "tokens", "removed": [SHOWN]},
    ]
    await host.recorder.close()
    assert not Host(edited).queue.events


def test_the_largest_tokens_file_fits(host: Host) -> None:
    largest = Principal("n" * 64, frozenset(Role), certificate="c" * 253, expires_at=2e9, rate=10**9, rate_bytes=10**9)
    host.reload(principals=tuple(replace(largest, name=f"{number:064}") for number in range(MAX_PRINCIPALS)))
    assert sum(len(each["added"]) for each in taken(host.queue)) == MAX_PRINCIPALS
    assert host.recorder.dropped == 0


def test_a_change_of_many_long_streams_is_recorded(host: Host) -> None:
    streams = Streams.of(f"{number:064}.*" for number in range(MAX_PATTERNS))
    principals = [Principal(f"p{number}", frozenset({Role.READER}), hash=hash_of(str(number))) for number in range(40)]
    host.reload(principals=tuple(principals))
    taken(host.queue)
    host.reload(principals=tuple(replace(principal, streams=streams) for principal in principals))
    added = [entry["streams"] for event in taken(host.queue) for entry in event.get("added", [])]
    assert added == [list(streams.patterns)] * 40


def test_a_command_is_recorded_with_its_result_even_if_its_caller_leaves(host: Host) -> None:
    with host.recorder.command("promote", by="alice") as result:
        result["epoch"] = 3
    for error in (Unavailable("no majority"), asyncio.CancelledError()):
        with pytest.raises(type(error)), host.recorder.command("promote", by="alice"):
            raise error
    events, ended = taken(host.queue), {"event": "promote_ended", "by": "alice"}
    assert events[::2] == [{"event": "promote", "by": "alice"}] * 3
    assert events[1::2] == [
        ended | {"result": "ok", "epoch": 3},
        ended | {"result": "error", "error": "no majority"},
        ended | {"result": "unknown"},
    ]


async def test_logins_and_changes_wait_outside_a_crowded_queue(host: Host) -> None:
    host.queue.max_events = 6
    host.live.tuning.audit_logins_s = 0.0

    async def is_saved() -> bool:
        return host.queue.is_saved

    async def has_all() -> bool:
        return host.recorder.waiting == 3

    for _ in range(6):
        host.queue.add("filler", {})
    host.reload(principals=())
    running = asyncio.create_task(host.recorder.run())
    host.refused.update(wrong=1000, expired=1)
    await eventually(is_saved, what="the recorder has looked")
    assert host.recorder.dropped == 1
    assert len(taken(host.queue)) == 6
    await eventually(has_all, what="the events that had no room")
    running.cancel()
    assert taken(host.queue) == [
        {"event": "dropped", "count": 1, "events": {"tokens": 1}},
        {"event": "tokens", "removed": [SHOWN]},
        {"event": "logins", "count": 1001, "reasons": {"wrong": 1000, "expired": 1}},
    ]


def test_a_change_of_retention_is_recorded_even_if_the_audit_ends_with_it(host: Host) -> None:
    entry = {"keep_s": 86400, "wait_for": []}
    default = {**entry, "wait_for_archivers": True}
    host.reload(retention=Retention(86400.0))
    assert taken(host.queue) == [{"event": "retention", "added": [default]}]
    host.reload(retention=Retention(86400.0, wait_for=()))
    assert taken(host.queue) == [{"event": "retention", "removed": [default], "added": [entry]}]
    host.reload(retention=None, audit=Audit(()))
    assert taken(host.queue)[1:] == [{"event": "retention", "removed": [entry]}]


def test_a_change_of_the_id_key_is_recorded(host: Host) -> None:
    before = host.live.config.id_key_fingerprint
    host.reload(id_key_fingerprint="")
    assert taken(host.queue) == [{"event": "keys", "removed": [{"id_key": before}]}]


def test_new_erasure_key_is_recorded(host: Host) -> None:
    host.reload(erasure_keys=(erasure.KEY.public,))
    assert taken(host.queue) == [{"event": "keys", "added": [{"erasure_key": erasure.KEY.public}]}]


def test_after_a_rollback_the_log_gets_the_tokens_that_the_node_accepts(host: Host) -> None:
    host.recorder.rolled_back()
    events = taken(host.queue)
    assert [each["event"] for each in events] == ["rolled_back", "audit", "nodes", "keys", "tokens"]
    assert events[-1]["present"] == [SHOWN]


def test_a_rollback_is_not_recorded_without_audit_events(config: Config) -> None:
    host = Host(replace(config, audit=Audit(())))
    host.recorder.rolled_back()
    assert taken(host.queue) == []
