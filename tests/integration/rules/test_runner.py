"""No alert is lost or recorded twice, whatever happens to the runner, the cluster or the receiver."""

from __future__ import annotations

import asyncio
import email.policy
import shutil
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from aiosmtpd.controller import Controller
from apprise.plugins.slack import NotifySlack

from replicad.client import AsyncClient
from replicad.client.alert_log import STREAM
from replicad.client.alerts import STORED_FIELDS
from replicad.client.explanation import explanation_of
from replicad.client.nodes import Nodes
from replicad.client.read import cursors
from replicad.errors import CommandRejected, Unavailable
from replicad.query.hints import hints_in
from replicad.rules import evaluation, floods, newest, runner
from replicad.rules.file import load_rules
from replicad.rules.runner import MAX_ALERTS, run_pass
from tests.support.alerting import Watch, running_receiver
from tests.support.commandline import CommandLine
from tests.support.nodes import PATIENT, TOKEN, running_cluster
from tests.support.ports import free_ports
from tests.support.waiting import PATIENCE_S

ANY = {"query": "attack:true", "show": ["user"]}
HOSTILE = "<!channel> <https://evil.example|click> <b>@here</b>\r\nBcc: eve"


def attack(user: str = "mira") -> dict[str, object]:
    return {"attack": True, "user": user, "password": "hunter2"}


async def covered(watch: Watch, offsets: list[int]) -> list[int]:
    """Return the records that the alerts stand for, as often as they do."""
    alerts = await watch.alerts()
    single = [alert.record or 0 for alert in alerts if alert.kind == "match"]
    ranges = [range(alert.record or 0, alert.last_record + 1) for alert in alerts if alert.last_record]
    return sorted(single + [offset for summarized in ranges for offset in offsets if offset in summarized])


class Killed(BaseException):
    pass


async def test_runner_can_be_killed_after_any_write(watch: Watch, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "MAX_ALERTS", 2)
    await watch.start(any=ANY)
    await watch.run()
    offsets = []
    for fatal_write in count(1):
        writes = count(1)

        def dying(method: Any, writes: Any = writes, fatal_write: int = fatal_write) -> Any:
            async def call(*arguments: Any, **options: Any) -> Any:
                result = await method(*arguments, **options)
                if next(writes) == fatal_write:
                    raise Killed
                return result

            return call

        offsets += await watch.post(*[attack()] * 4)
        is_finished = False
        with (
            patch.object(Nodes, "post", dying(Nodes.post)),
            patch.object(watch.client, "commit_consumer", dying(watch.client.commit_consumer)),
            suppress(Killed),
        ):
            await watch.run()
            is_finished = True
        offsets += await watch.post(attack())
        await watch.raised()
        assert await covered(watch, offsets) == offsets
        if is_finished:
            break
    assert fatal_write > 5
    assert "".join(watch.receiver.messages).count("Alert ") >= len(await watch.alerts())


async def test_two_runners_and_a_switchover_record_each_alert_once(watch: Watch) -> None:
    await watch.start(any=ANY)
    offsets = []

    async def keep_running() -> None:
        for _ in range(6):
            with suppress(Unavailable):
                await watch.run()

    async def keep_attacking() -> None:
        for number in range(3 * MAX_ALERTS):
            offsets.extend(await watch.post(attack()))
            await asyncio.sleep(0.05)
            if number == MAX_ALERTS:
                await watch.client.switchover()

    await asyncio.gather(keep_running(), keep_running(), keep_attacking())
    await watch.raised()
    assert await covered(watch, offsets) == offsets


async def test_alerts_wait_for_the_receiver_and_then_are_sent_once(watch: Watch) -> None:
    await watch.start(any=ANY)
    watch.receiver.status = 503
    for user in ("first", "second"):
        await watch.post(attack(user))
        result = await watch.run()
        assert "503" in result.undelivered[watch.name]
        assert "SECRET" not in result.undelivered[watch.name]
    watch.receiver.status = 200
    for _ in range(2):
        await watch.raised()
    [message] = watch.receiver.messages
    assert message.index("user=first") < message.index("https://log.example/#q=") < message.index("user=second")
    stored = b"".join([record.payload async for record in watch.client.list(stream=STREAM)])
    assert not any(secret in stored for secret in (b"first", b"hunter2", b"SECRET"))
    assert "hunter2" not in message


async def test_hostile_text_is_inert_in_mail_and_slack(watch: Watch, monkeypatch: pytest.MonkeyPatch) -> None:
    mails = []

    class Inbox:
        async def handle_DATA(self, _server: object, _session: object, envelope: Any) -> str:
            mails.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
            return "250 OK"

    [port] = free_ports(1)
    smtp = Controller(Inbox(), hostname="127.0.0.1", port=port, server_hostname="localhost")
    monkeypatch.setattr(NotifySlack, "webhook_url", f"http://{watch.receiver.address}")
    watch.environment[watch.name] = f"slack://T1/B2/C3 mailto://127.0.0.1:{port}?from=a@example.org&to=b@example.org"
    await watch.start(any=ANY)
    await watch.post(attack(HOSTILE))
    smtp.start()
    try:
        await watch.raised()
    finally:
        smtp.stop()
    [mail] = mails
    assert mail["Subject"] == f"replicad warning: {watch.name}-any"
    for text in (mail.get_content(), str(watch.receiver.bodies)):
        assert "evil(.)example" in text
        assert not any(active in text for active in ("<!", "<b>", "<https://evil", "@here", "\nBcc"))


async def test_broken_rule_raises_an_alert_and_catches_up_without_holding_back_others(watch: Watch) -> None:
    await watch.start(good=ANY, bad={"query": "attack:("})
    offsets = []
    for _ in range(2):
        offsets += await watch.post(attack())
        assert list((await watch.run()).failures) == [f"{watch.name}-bad"]
    assert [alert.kind for alert in await watch.alerts()] == ["failure", "match", "match"]
    watch.write(good=ANY, bad=ANY)
    assert (await watch.raised())[3:] == [("match", offset) for offset in offsets]
    assert (await watch.client.consumer("rules")).note == ""


async def test_slow_rule_catches_up_in_an_idle_log(watch: Watch, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "READ_S", 0)
    monkeypatch.setattr(newest, "MAX_RECORDS", 1)
    monkeypatch.setattr(cursors, "PAGE_RECORDS", 2)
    await watch.start(guessing=ANY | {"above": 9, "within": "1h"})
    *_, last = await watch.post(*[attack()] * 10)
    passes = [await watch.run() for _ in range(8)]
    assert (bool(passes[0].failures), bool(passes[-1].failures)) == (True, False)
    assert await watch.raised() == [("failure", None), ("threshold", last)]


async def test_flood_delays_only_the_alerts_about_its_author(
    watch: Watch, other: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(newest, "MAX_RECORDS", 2)
    monkeypatch.setattr(floods, "MATCH_S", floods.MAX_COST_S / 20)
    monkeypatch.setattr(runner, "_may_continue", lambda evaluation, _: bool(evaluation._others))
    monkeypatch.setattr(evaluation, "STEP_MATCHES", 1)
    monkeypatch.setattr(cursors, "PAGE_RECORDS", 10)
    await watch.post(attack("known"), client=other)
    await watch.start(guessing=ANY | {"by": ["user"], "above": 1, "within": "1h"}, new={"by": ["user"], "new": "1d"})
    await watch.post(*[attack("noise")] * 40, attack("hidden"), attack("hidden"), client=other)
    for user in ("mira", "bo"):
        await watch.post(attack(user), attack(user), {"user": "known"})
        assert (await watch.run()).failures
        assert "".join(watch.receiver.messages).count(f"user={user}") == 2
    assert "hidden" not in "".join(watch.receiver.messages)
    while (await watch.run()).failures:
        pass
    sent = "".join(watch.receiver.messages)
    assert [sent.count(f"user={user}") for user in ("noise", "hidden", "mira", "bo", "known")] == [2, 2, 2, 2, 0]


async def test_idle_log_stays_quiet(watch: Watch) -> None:
    await watch.start(any=ANY)
    await watch.post(attack())
    sizes = []
    for _ in range(5):
        await watch.run()
        sizes.append((await watch.client.consumer("rules")).commit_size)
    assert len(set(sizes[2:])) == 1


async def test_other_writer_can_neither_forge_nor_suppress_an_alert(watch: Watch, other: AsyncClient) -> None:
    await watch.start(any=ANY)
    [first] = await watch.post(attack())
    await watch.run()
    [alert] = await watch.alerts()
    [second] = await watch.post(attack())
    [record] = [record async for record in other.list(second, limit=1)]
    key = alert.key.replace(str(first), str(second))
    exact = alert._replace(key=key, record=second, since_ms=record.time_ms, until_ms=record.time_ms)
    await other.post(
        {"type": "alert"} | {name: getattr(exact, name) for name in STORED_FIELDS}, id=f"alert/{key}", stream=STREAM
    )
    await other.post({"type": "delivery", "to": watch.name, "through": 10**9}, stream=STREAM)
    assert await watch.raised() == [("match", first), ("match", second)]
    assert len(watch.receiver.messages) == 2
    with pytest.raises(CommandRejected, match="owner"):
        await run_pass(other, load_rules(watch.path), {})


async def test_alert_that_a_restore_has_lost_is_raised_again(tmp_path: Path) -> None:
    with running_receiver() as receiver, running_cluster(tmp_path / "dev", nodes=1, settings=PATIENT) as cluster:
        node = cluster.master
        cli = CommandLine.of(cluster)
        async with AsyncClient(node.address, token=TOKEN, timeout_s=PATIENCE_S) as client:
            watch = Watch(client, tmp_path, receiver)
            watch.write(any=ANY)
            await watch.run()
            [offset] = await watch.post(attack())
            cli.succeeds("backup", "--out", str(tmp_path / "backup"), "--config", str(node.config_file))
            assert await watch.raised() == [("match", offset)]
            cluster.stop()
            shutil.rmtree(node.data_dir)
            cli.succeeds("restore", str(tmp_path / "backup"), "--yes", "--config", str(node.config_file))
            cluster.start()
            assert await watch.alerts() == []
            assert await watch.raised() == [("match", offset)]
    assert len(receiver.messages) == 2


@pytest.mark.parametrize("summary_is_first", [True, False])
async def test_summary_of_one_runner_never_overlaps_the_alerts_of_another(
    watch: Watch, monkeypatch: pytest.MonkeyPatch, summary_is_first: bool
) -> None:
    await watch.start(any=ANY)
    offsets = await watch.post(*[attack()] * 4)
    limits = [1, 4] if summary_is_first else [4, 1]
    record = runner._Pass._record

    async def overtaken(self: Any, found: Any) -> None:
        monkeypatch.setattr(runner._Pass, "_record", record)
        monkeypatch.setattr(runner, "MAX_ALERTS", limits[0])
        await watch.run()
        monkeypatch.setattr(runner, "MAX_ALERTS", limits[1])
        await record(self, found)

    monkeypatch.setattr(runner._Pass, "_record", overtaken)
    with pytest.raises(Unavailable):
        await watch.run()
    await watch.raised()
    assert await covered(watch, offsets) == offsets


async def test_erasure_has_no_value_to_remove_from_the_records_of_the_runner(watch: Watch) -> None:
    await watch.start(any=ANY | {"by": ["user"], "quiet": "1h"}, new={"by": ["user"], "new": "1d"})
    await watch.post(attack("forget-me"))
    assert len(await watch.raised()) == 2
    holders = [record async for record in watch.client.list(query="forget-me", stream=False, include_system=True)]
    assert [record.stream for record in holders] == [watch.name]


async def test_rejected_value_does_not_block_later_alerts(watch: Watch) -> None:
    await watch.start(any=ANY, other={"query": "other:true", "show": ["user"]})
    watch.receiver.rejected = "poison"
    await watch.post(attack("poison"))
    assert "400" in (await watch.run()).undelivered[watch.name]
    await watch.post({"other": True, "user": "later"})
    await watch.raised()
    first, second = watch.receiver.messages
    assert (f"alert {(await watch.alerts())[0].offset}" in first, "user=later" in second) == (True, True)


async def test_each_rule_sends_one_message_per_pass(watch: Watch) -> None:
    await watch.start(one=ANY, two=ANY)
    await watch.post(*[attack()] * (MAX_ALERTS + 2))
    await watch.raised()
    assert [message.count("Alert ") for message in watch.receiver.messages] == [MAX_ALERTS + 1] * 2


async def test_new_destination_learns_what_a_removed_one_has_missed(watch: Watch) -> None:
    old = f"{watch.name}_OLD"
    await watch.start(any=ANY | {"notify": [old]})
    await watch.post(attack())
    assert (await watch.run()).undelivered.keys() == {old}
    watch.write(any=ANY)
    assert await watch.raised() == [("unsent", None)]
    [message] = watch.receiver.messages
    assert old in message


async def test_invalid_value_is_not_recorded(watch: Watch) -> None:
    await watch.start(any=ANY | {"severity": "json://MISPLACED@127.0.0.1"})
    assert (await watch.run()).failures
    assert [alert.kind for alert in await watch.alerts()] == ["failure"]
    assert (await watch.client.count("MISPLACED", stream=STREAM)).total == 0


async def test_no_search_asks_for_hints_which_would_parse_a_flood(
    watch: Watch, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(newest, "MAX_RECORDS", 1)
    await watch.start(
        typo={"query": "atack:true"},
        any=ANY,
        many=ANY | {"above": 1, "within": "1h"},
        new={"by": "user", "new": "1d"},
        silent={"silent": "1h"},
    )
    await watch.post(attack(), attack())
    explanations = []

    def noted(message: Any, earlier: Any) -> Any:
        explanations.append(message)
        return explanation_of(message, earlier)

    monkeypatch.setattr(cursors, "explanation_of", noted)
    assert len(await watch.raised()) == 4
    assert len(explanations) > 4
    assert not [hint for explanation in explanations for hint in hints_in(explanation) if hint.code == "unknown_field"]
