"""Tests for streams and stream-limited tokens in the client library, the logging handler and the CLI."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Iterator, Mapping
from contextlib import closing
from itertools import chain, islice
from pathlib import Path
from typing import Any

import pytest
from cryptography.fernet import Fernet

from replicad.client import BadRequest, Client, Encryption, Forbidden, NewMessage, NotFound, Posted, connection
from replicad.dev import DevCluster
from replicad.errors import ExitCode, ServiceError, Unavailable
from replicad.logging.spool import LogMessage, encode_entry
from tests.integration.clients.test_audit_handler import Handler
from tests.integration.streams.test_limited_tokens import ANNA, limit_anna
from tests.support.commandline import CommandLine
from tests.support.nodes import PATIENT, TOKEN, reload
from tests.support.rawlog import new_id
from tests.support.waiting import PATIENCE_S, eventually_true


@pytest.fixture
def stream() -> str:
    """The stream of anna's token. It is new, so it has no records of other tests."""
    return f"s{secrets.token_hex(4)}"


@pytest.fixture
def settings(tmp_path: Path, stream: str) -> Mapping[str, object]:
    return {**PATIENT, "tokens_file": str(limit_anna(tmp_path, stream))}


def client_of(cluster: DevCluster, token: str, **options: Any) -> Client:
    return Client(cluster.master.address, token=token, timeout_s=PATIENCE_S, **options)


@pytest.fixture
def admin(cluster: DevCluster) -> Iterator[Client]:
    with client_of(cluster, TOKEN) as client:
        yield client
        for consumer in client.list_consumers():
            client.remove_consumer(consumer.name)


@pytest.fixture
def refusals(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Collect this process's RPCs that fail with 403, even if the library hides the error."""
    messages = []
    service_error = connection.service_error

    def noting(*arguments: Any, **options: Any) -> ServiceError:
        error = service_error(*arguments, **options)
        if isinstance(error, Forbidden):
            messages.append(error.message)
        return error

    monkeypatch.setattr(connection, "service_error", noting)
    return messages


def test_limited_token_reads_in_every_way_without_a_rejection(
    cluster: DevCluster, admin: Client, stream: str, refusals: list[str]
) -> None:
    admin.add_consumer(stream, "end", owner="anna")
    own = []
    for number in range(3):
        own.append(admin.post("own", id=str(number), stream=stream).offset)
        admin.post("secret", stream="hr")
    reads: list[tuple[dict[str, Any], list[int]]] = [
        ({}, own),
        ({"since": "1h"}, own),
        ({"from_offset": own[0] + 1, "limit": 1}, own[1:2]),
        ({"before_offset": own[2], "last": 1}, own[1:2]),
        ({"last": 2, "include_system": True}, own[1:]),
        ({"last": 2, "newest_first": True}, own[:0:-1]),
        ({"last": 0}, []),
        ({"id": "1", "stream": stream}, own[1:2]),
    ]
    with Client(cluster.nodes[1].address, token=ANNA, timeout_s=PATIENCE_S) as anna:
        for level in ("committed", "local", "linearizable"):
            for options, expected in reads:
                records = anna.list(level=level, min_offset=own[2], explained=lambda _: None, **options)
                assert [record.offset for record in records] == expected, (level, options)
        tail = anna.tail(last=2, include_system=True)
        assert [record.offset for record in islice(tail, 2)] == own[1:]
        own.append(anna.post("new", stream=stream).offset)
        assert next(tail).offset == own[3]
        with anna.consume(stream, follow=False) as subscription:
            assert [record.offset for record in chain.from_iterable(subscription)] == own
            subscription.commit()
        assert anna.get("1", stream=stream).offset == anna.outcome("1", stream=stream).offset == own[1]
        assert anna.receipt("1", stream=stream).record == anna.receipt(offset=own[1]).record
        assert anna.checkpoint(policy=anna.policy()).size > own[3]
        assert anna.count(all_notes=True).explanation.streams == anna.principal().streams == (stream,)
        assert refusals == []
        with pytest.raises(Forbidden):
            list(anna.list(stream="hr"))
        assert len(refusals) == 1


def test_where_and_cursors_stay_within_the_streams(cluster: DevCluster, admin: Client, stream: str) -> None:
    hostile = ["anna", "*", '" OR @stream:"hr', '") OR (@stream:hr OR a:"', "\\"]
    own = {}
    for actor in hostile:
        admin.post({"actor": actor}, stream="hr")
        own[actor] = admin.post({"actor": actor}, stream=stream).offset
    with client_of(cluster, ANNA) as limited, client_of(cluster, TOKEN, stream=stream) as scoped:
        for client in (limited, scoped):
            for actor, offset in own.items():
                filters: dict[str, Any] = {"where": {"actor": actor}, "query": "actor:nobody OR *"}
                assert [record.offset for record in client.list(**filters)] == [offset]
                assert client.count(**filters).total == 1
                for cursor, newest_first in (("0-0", False), (f"{'f' * 15}-{'f' * 15}", True)):
                    page = client.page(cursor, newest_first=newest_first, **filters)
                    assert [record.offset for record in page.records] == [offset]
            with pytest.raises(BadRequest):
                client.count(where={"@stream": "hr"})


def test_the_tag_of_an_encrypted_message_covers_its_stream(
    cluster: DevCluster, stream: str, refusals: list[str]
) -> None:
    encryption = Encryption([Fernet.generate_key()])
    with client_of(cluster, ANNA, stream=stream, encryption=encryption) as anna:
        anna.post("a")
        anna.post("b", id="b")
        list(anna.post_many(["c", NewMessage("d", id=f"{stream}:d")]))
        assert anna.post("d", id="d").duplicate
        assert [(record.text, record.decrypted) for record in anna.list()] == [(text, True) for text in "abcd"]
    assert refusals == []


def test_messages_of_other_streams_do_not_end_post_many(cluster: DevCluster, stream: str) -> None:
    messages = [NewMessage("x", id=message_id) for message_id in ("hr:1", f"{stream}:1")]
    with client_of(cluster, ANNA) as anna:
        assert list(map(type, chain.from_iterable(anna.post_many(messages)))) == [Forbidden, Posted]


def test_the_stream_of_the_environment_causes_no_silent_loss(
    cluster: DevCluster, admin: Client, stream: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = admin.get(admin.post("no stream").id)
    admin.add_consumer(stream, "end", plain=True)
    monkeypatch.setenv("REPLICAD_STREAM", stream)
    with client_of(cluster, TOKEN) as client:
        assert client.repost(other).duplicate
        for look_up in (client.get, client.outcome, client.receipt):
            with pytest.raises(NotFound, match=f"the ID is '{stream}:{other.id}'"):
                look_up(other.id)
            with pytest.raises(NotFound, match="STREAM:ID"):
                look_up(new_id(), stream=False)
        with pytest.raises(NotFound, match="not in stream"):
            client.receipt(offset=other.offset)
        with pytest.raises(BadRequest, match="is marked `plain`"):
            list(client.consume(stream, follow=False))
        assert not list(client.consume(stream, follow=False, stream=stream))


def test_consumer_does_not_skip_stream_denied_on_one_node(
    cluster: DevCluster, admin: Client, stream: str, tmp_path: Path
) -> None:
    worker = cluster.nodes[1]
    added = admin.add_consumer(stream, "end", owner="anna")
    admin.post("own", stream=stream)
    limit_anna(tmp_path, "another")
    asyncio.run(reload(cluster, worker.name))
    with Client(worker.address, token=ANNA, timeout_s=PATIENCE_S) as anna:
        for follow in (False, True):
            with pytest.raises(Unavailable, match="differ between nodes"), anna.consume(stream, follow=follow) as lists:
                list(lists)
    assert admin.consumer(stream).position == added.position


def test_response_names_a_stream_without_records(admin: Client, stream: str) -> None:
    other = f"{stream}x"
    admin.post("x", stream=stream)
    for _ in range(2):  # the node remembers its search
        [note] = admin.count(stream=[stream, other]).explanation.notes
        assert f"stream {other} contains no committed records;" in note
    admin.post("x", stream=other)
    assert not admin.count(stream=[stream, other]).explanation.notes


def test_spool_keeps_records_of_denied_stream(
    cluster: DevCluster, admin: Client, stream: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    spool = tmp_path / "spool"
    spool.mkdir()
    foreign = LogMessage("foreign", f"hr:{new_id()}", {})
    (spool / "0.spool").write_bytes(encode_entry(foreign))
    options: dict[str, Any] = {"spool": spool, "timeout_s": PATIENCE_S}
    with closing(Handler(cluster.master.address, token=ANNA, **options)) as without_stream:
        without_stream.logger.info("early")
        eventually_true(lambda: len(without_stream.errors) == 2, what="both files are reported")
    assert (without_stream.dropped, [kind for kind, _ in without_stream.errors]) == (0, [Forbidden] * 2)

    monkeypatch.setenv("REPLICAD_STREAM", stream)
    with closing(Handler(cluster.master.address, token=ANNA, **options)) as handler:
        handler.logger.info("late")
        assert {record.text for record in islice(admin.tail(stream=stream), 2)} == {"early", "late"}
    with closing(Handler(cluster.master.address, token=TOKEN, **options)):
        assert next(admin.tail(id=foreign.id)).text == "foreign"


def test_cli_reports_stream_limits_on_results(cluster: DevCluster, admin: Client, stream: str, tmp_path: Path) -> None:
    cli = CommandLine.of(cluster).with_env(REPLICAD_ADDRESS=cluster.master.address)
    anna = cli.with_env(AUTH_TOKEN=ANNA)
    assert "--stream" in anna.fails(ExitCode.DENIED, "post", "x")["remedy"]
    anna.succeeds("post", "--stream", stream, "--id", stream, "--receipt", str(tmp_path / "receipt"), "one")
    anna.with_env(REPLICAD_STREAM=stream).succeeds("post", "--lines", "--unique", stdin=b"two\n")
    records = cli.objects("list", "--stream", stream)
    assert [(record["stream"], record["text"]) for record in records] == [(stream, "one"), (stream, "two")]
    for cause, limited in (("the token", anna), ("REPLICAD_STREAM", cli.with_env(REPLICAD_STREAM=stream))):
        ran = limited.run("list", "--output", "json")
        text = f"{cause} limits the results to the stream {stream}"
        hint = {"code": "stream_limit", "text": text, "values": {"streams": stream}}
        assert (ran.objects, ran.error) == (records, {"note": text, "hints": [hint]})
    assert "STREAM:ID" in cli.run("list", "--id", stream).err
    assert "only consumers owned by anna" in anna.run("consumers").err
    anna.with_env(REPLICAD_STREAM="no stream's name").succeeds("status")

    admin.add_consumer(stream, "end", owner="anna")
    archiver = CommandLine({**anna.env, "REPLICAD_STREAM": ""}, module="replicad.cli.archive")
    error = archiver.fails(ExitCode.DENIED, "run", "--once", "--consumer", stream, str(tmp_path / "archive"))
    assert "the archive needs access to all records" in error["message"]
