"""Tests for named consumers on real nodes, through the library, the CLI and HTTP."""

from __future__ import annotations

import asyncio
import json
import secrets
import signal
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest

from replicad.client import AsyncClient, BadRequest, Client, Forbidden, IdConflict, NotFound, consumers
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.log.position import POSITION_PREFIX
from tests.support.commandline import CommandLine, read_lines
from tests.support.gateway import add_token, running_gateway
from tests.support.nodes import PATIENT, TOKEN
from tests.support.results import all_posted
from tests.support.waiting import PATIENCE_S, eventually, eventually_true

ROLES = {"owner": Role.READER, "reader": Role.READER, "writer": Role.WRITER, "monitor": Role.MONITOR}


@pytest.fixture(scope="module")
def tokens_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("consumers") / "tokens.yaml"


@pytest.fixture(scope="module")
def tokens(tokens_file: Path) -> dict[str, str]:
    tokens = {name: add_token(tokens_file, name, role) for name, role in ROLES.items()}
    # A second token of a name neither adds to the roles of the first, nor takes any away.
    add_token(tokens_file, "reader", Role.ADMIN)
    add_token(tokens_file, "owner", Role.MONITOR)
    return tokens


@pytest.fixture(scope="module")
def settings(tokens_file: Path, tokens: Mapping[str, str]) -> Mapping[str, object]:
    return {**PATIENT, "tokens_file": str(tokens_file)}


def addresses(cluster: DevCluster) -> list[str]:
    """A worker first, which forwards the calls."""
    return [node.address for node in reversed(cluster.nodes)]


@pytest.fixture
def admin(cluster: DevCluster) -> Iterator[Client]:
    with Client(addresses(cluster), token=TOKEN, timeout_s=PATIENCE_S) as client:
        yield client
        for each in client.list_consumers():
            client.remove_consumer(each.name)


@pytest.fixture
def name(admin: Client) -> str:
    """A consumer at the end of the log."""
    return admin.add_consumer(f"c-{secrets.token_hex(4)}", "end", owner="owner").name


@pytest.fixture
async def owner(cluster: DevCluster, tokens: Mapping[str, str]) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(addresses(cluster), token=tokens["owner"], timeout_s=PATIENCE_S) as client:
        yield client


def test_only_admins_and_the_owner_move_a_position(
    cluster: DevCluster, tokens: Mapping[str, str], admin: Client, name: str
) -> None:
    end = admin.post("one").offset + 1
    before = admin.consumer(name)
    with ExitStack() as stack:
        clients = {who: stack.enter_context(Client(addresses(cluster), token=token)) for who, token in tokens.items()}
        for who, client in clients.items():
            for change in (client.remove_consumer, partial(client.reset_consumer, place="end")):
                with pytest.raises(Forbidden):
                    change(name)
            with pytest.raises(Forbidden):
                client.add_consumer("mine", "start")
            if who != "owner":
                with pytest.raises(Forbidden):
                    client.commit_consumer(name, end, version=before.version)
        with pytest.raises(Forbidden, match="not the owner"):
            next(clients["reader"].consume(name))
        with pytest.raises(BadRequest, match="reserved"):
            clients["writer"].post("{}", id=f"{POSITION_PREFIX}{name}:{2:020}")
        assert [each.name for each in clients["monitor"].list_consumers()] == [name]
        commit = clients["owner"].commit_consumer
        for position, note in ((before.position - 1, ""), (end + 1, ""), (end, "x" * 513), (end, "\1")):
            with pytest.raises(BadRequest):
                commit(name, position, version=before.version, note=note)
        first, repeated = (commit(name, end, version=before.version, note="done") for _ in range(2))
        assert (first.position, first.lag, first.note, first.version) == (end, 0, "done", repeated.version)
        with pytest.raises(IdConflict):
            commit(name, end + 1, version=before.version)
    assert [each.author for each in admin.list(headers={"replicad:consumer": name}, level="linearizable")] == [
        "token",
        "owner",
    ]


def test_a_consumer_is_added_reset_and_removed(admin: Client, name: str) -> None:
    [older, newer] = [admin.post(each).offset for each in ("older", "newer")]
    times = [each.time_ms for each in admin.list(older, min_offset=newer, include_system=True)]
    at = datetime.fromtimestamp(times[1] / 1000, UTC)
    assert admin.reset_consumer(name, at).position == (newer if times[0] < times[1] else older)
    assert admin.reset_consumer(name, older).position == older
    changed = admin.reset_consumer(name, owner="reader", warn_after_s=60)
    assert (changed.position, changed.owner, changed.warn_after_ms) == (older, "reader", 60_000)
    with pytest.raises(IdConflict, match="exists"):
        admin.add_consumer(name, "start")
    for place, owner in (
        (1 << 40, ""),
        ("start", "writer"),
        ("start", "nobody"),
        ("soon", ""),
        (at + timedelta(days=1), ""),
    ):
        with pytest.raises(BadRequest):
            admin.add_consumer("other", place, owner=owner)
    admin.remove_consumer(name)
    with pytest.raises(NotFound, match="consumers add"):
        admin.consumer(name)
    similar = [admin.add_consumer(each, "start").name for each in (name, name, f"{name}-2", f"{name}2", f"{name}z")]
    assert [each.name for each in admin.list_consumers()] == similar[1:]


async def test_the_position_moves_past_other_records_and_idle_consumers_write_nothing(
    admin: Client, owner: AsyncClient, name: str
) -> None:
    names, got = [name, admin.add_consumer("second", "end", owner="owner").name], list[str | None]()

    async def consume(each: str) -> None:
        async with owner.consume(each, headers={"for": each}) as subscription:
            subscription._position = consumers._Position(owner._nodes, each, commit_s=0.0)
            async for records in subscription:
                got.extend(record.text for record in records)
                await subscription.commit()

    async def is_idle() -> bool:
        return not any(each.lag for each in await owner.list_consumers())

    tasks = [asyncio.create_task(consume(each)) for each in names]
    admin.post("wanted", headers={"for": name})
    end = admin.post("unwanted").offset + 1
    await eventually(is_idle, what="both have read all")
    size = admin.consumer(name).commit_size
    for each in await owner.list_consumers():
        assert (await owner.commit_consumer(each.name, size, version=each.version)).version == each.version
        assert each.position >= end
    assert (got, admin.consumer(name).commit_size) == (["wanted"], size)
    admin.reset_consumer(name, "end")
    with pytest.raises(IdConflict):
        await tasks[0]
    tasks[1].cancel()
    await asyncio.wait(tasks)


def test_records_without_a_commit_come_again(admin: Client, name: str) -> None:
    all_posted(admin.post_many(["a", "b", "c"]))
    with admin.consume(name, max_records=1) as subscription:
        assert next(subscription)[0].text == "a"
        subscription.commit()
        assert next(subscription)[0].text == "b"
    with admin.consume(name, follow=False) as subscription:
        [records] = subscription
        assert [record.text for record in records] == ["b", "c"]
        subscription.commit(records[0])
    assert admin.consumer(name).position == records[1].offset


def test_a_failing_command_gets_the_same_records_and_status_names_the_consumer(
    cluster: DevCluster, admin: Client, name: str, tmp_path: Path
) -> None:
    cli = CommandLine(cluster.client_env(), cwd=tmp_path)
    assert cli.fails(5, "consume", "misspelt", "--exec", "cat")["remedy"] == ""
    offset = admin.post("hello").offset
    cli.succeeds("consumers", "reset", name, "--warn-after", "1ms")
    with cli.started("consume", name, "--exec", "test -e repaired && cat") as consuming:
        assert f"status 1 for offsets {offset} to {offset}; retrying" in read_lines(consuming.stderr, 1)[0]
        assert f"warning: the consumer {name} is late" in cli.succeeds("status").out
        (tmp_path / "repaired").touch()
        assert json.loads(read_lines(consuming.stdout, 1)[0])["text"] == "hello"
        eventually_true(lambda: not admin.consumer(name).lag, what="the commit")
        consuming.send_signal(signal.SIGTERM)
        assert consuming.wait(PATIENCE_S) == 0
    assert cli.succeeds("consumers").out.splitlines()[1].split()[2:] == ["0", "-", "0s", "owner"]


def test_consume_delivers_undecided_records_with_a_mark(cluster: DevCluster, admin: Client, name: str) -> None:
    cli = CommandLine(cluster.client_env())
    strict = admin.add_consumer(f"{name}-strict", "end").name
    attack = {"eventName": "StopLogging"}
    wide = admin.post({**dict.fromkeys(map(str, range(4200)), 1), **attack}).offset
    deep = admin.post({**attack, "padding": json.loads("[" * 200 + "]" * 200)}).offset
    admin.post("an ordinary line")

    def delivered(consumer: str, *options: str) -> list[tuple[int, bool]]:
        out = cli.run("consume", consumer, "eventName:StopLogging", "--once", "--exec=cat", *options).out
        return [(record["offset"], record.get("undecided", False)) for record in map(json.loads, out.splitlines())]

    assert delivered(name) == [(wide, False), (deep, True)]
    assert delivered(strict, "--no-include-undecided") == [(wide, False)]


def test_a_hang_up_ends_the_command_even_if_it_ignores_sigterm(cluster: DevCluster, admin: Client, name: str) -> None:
    admin.post("hello")
    stubborn = 'trap "" TERM; echo started; sleep 600'
    with CommandLine(cluster.client_env()).started("consume", name, "--exec", stubborn) as consuming:
        read_lines(consuming.stdout, 1)
        consuming.send_signal(signal.SIGHUP)
        consuming.communicate(timeout=PATIENCE_S)  # the pipes end with the command
    assert (consuming.returncode, admin.consumer(name).lag) == (0, 1)


def test_no_record_is_missed_while_consumers_and_the_master_are_killed(
    cluster: DevCluster, admin: Client, name: str, tmp_path: Path
) -> None:
    cli, out, posted = CommandLine(cluster.client_env(), cwd=tmp_path), tmp_path / "out", list[int]()
    arguments = ("consume", name, "--no-include-system", "--max-records=50", "--exec=cat >>out")
    out.touch()

    def has_moved(position: int) -> bool:
        return (now := admin.consumer(name)).position > position or not now.lag

    for kills_master in (False, True):
        posted += [each.offset for each in all_posted(admin.post_many([b"x"] * 400))]
        with cli.started(*arguments), cli.started(*arguments):
            eventually_true(partial(has_moved, admin.consumer(name).position), what="a commit")
            if kills_master:
                cluster.kill("node-1")
    cli.succeeds(*arguments, "--once")
    assert {json.loads(line)["offset"] for line in out.read_text().splitlines()} == set(posted)
    assert admin.consumer(name).lag == 0


async def test_http_has_all_methods(cluster: DevCluster, admin: Client, tmp_path: Path) -> None:
    with running_gateway(tmp_path, cluster.client_env()) as gateway:
        async with gateway.client() as http:
            added = (await http.call("POST", "/v1/consumers/web/add?from=end&owner=owner&warn_after_ms=9000000")).json
            end = admin.post("one").offset + 1
            commit = f"/v1/consumers/web/commit?version={added['version']}&position="
            assert (await http.call("POST", f"{commit}{end}")).json["position"] == end
            assert (await http.call("POST", f"{commit}{end + 1}")).status == 409
            assert (await http.call("POST", "/v1/consumers/web/reset?to=start")).json["position"] == 0
            [listed] = (await http.get("/v1/consumers")).json["consumers"]
            assert (listed["owner"], listed["warn_after_ms"], listed["action"]) == ("owner", 9_000_000, "reset")
            assert not listed["archiver"]
            assert (await http.call("POST", "/v1/consumers/web/reset?archiver=true")).json["archiver"]
            assert (await http.call("POST", "/v1/consumers/web/reset?archiver=true&plain=true")).status == 400
            assert not (await http.call("POST", "/v1/consumers/web/reset?plain=true")).json["archiver"]
            assert (await http.get("/v1/consumers/web/remove")).status == 405
            assert (await http.call("POST", "/v1/consumers/web/remove")).status == 200
            assert [(await http.get(f"/v1/consumers/{each}")).status for each in ("web", "", "Web")] == [404, 400, 400]
