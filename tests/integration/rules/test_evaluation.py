"""Which records raise which alerts."""

from __future__ import annotations

import asyncio
import time
from itertools import pairwise
from random import Random

import pytest

from replicad.client import AsyncClient
from replicad.client.alert_log import alert_log_of
from replicad.client.read import cursors
from replicad.rules import evaluation, newest
from replicad.rules.evaluation import Evaluation
from replicad.rules.file import Rule
from replicad.rules.runner import MAX_ALERTS
from replicad.text.json_text import time_text
from tests.support.alerting import Watch

GUESSING = {"query": "failed:true", "by": ["ip"], "above": 2, "within": "10m"}
HISTORY = {"import.history": "true"}


@pytest.fixture(autouse=True, params=[1, 1000], ids=["by the nodes", "by the runner"])
def _newest_records(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(newest, "MAX_RECORDS", request.param)


def failure(minutes_ago: float = 0, ip: str = "a", **fields: object) -> dict[str, object]:
    return {"time": time_text(round(1000 * (time.time() - 60 * minutes_ago))), "failed": True, "ip": ip, **fields}


@pytest.mark.parametrize("seed", range(2))
async def test_threshold_finds_the_breaches_of_a_plain_calculation_in_any_order_and_passes(
    watch: Watch, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    random = Random(seed)
    monkeypatch.setattr(evaluation, "STEP_MATCHES", 1)
    monkeypatch.setattr(cursors, "PAGE_RECORDS", random.choice([40, 1000]))
    monkeypatch.setattr(evaluation, "MAX_TIME_RANGES", random.choice([1, 16]))
    base_ms = time.time_ns() // 10**6 - 20 * 3_600_000
    events = [(60_000 * random.randrange(200), random.choice("abc"), random.choice([1, 1, 2, -5])) for _ in range(90)]
    offsets = await watch.post(*({"time": time_text(base_ms + ms), "ip": ip, "n": n} for ms, ip, n in events))
    expected = []
    for index, (time_ms, ip, weight) in enumerate(events):
        own = [(ms, n) for ms, other_ip, n in events[: index + 1] if other_ip == ip and n > 0]
        starts = range(time_ms - 540_000, time_ms + 1, 60_000)
        if weight > 0 and any(sum(n for ms, n in own if start <= ms < start + 600_000) > 3 for start in starts):
            expected.append(offsets[index])
    assert 0 < len(expected) < 60

    rule = Rule(watch.name, stream=(watch.name,), by=("ip",), sum="n", above=3, within_s=600)
    log = await alert_log_of(watch.client)
    for passes in (1, 4, 15):
        found = []
        for first, stop in pairwise([offsets[0], *sorted(random.sample(offsets, passes - 1)), offsets[-1] + 1]):
            start = first
            while start < stop:
                one = Evaluation(rule, log)
                start = await one.step(range(start, stop))
                found += [alert.record for alert in one.alerts if alert.kind == "threshold"]
        assert found == expected


async def test_attack_across_passes_raises_one_alert_per_group_while_quiet(watch: Watch) -> None:
    await watch.start(guessing=GUESSING)
    await watch.post(failure(), failure(), failure(ip="b"))
    assert await watch.raised() == []
    third, _ = await watch.post(failure(), failure())
    assert await watch.raised() == [("threshold", third)]
    *_, last = await watch.post(failure(), failure(ip="b"), failure(ip="b"))
    assert await watch.raised() == [("threshold", third), ("threshold", last)]


@pytest.mark.parametrize("step_minutes", [60, 100_000, -100_000])
async def test_backlog_or_false_dates_raise_one_alert_per_author(watch: Watch, step_minutes: int) -> None:
    await watch.start(guessing=GUESSING)
    offsets = await watch.post(*(failure(number * step_minutes, ip) for ip in "ab" for number in range(1, 9)))
    assert await watch.raised() == [("backlog", offsets[2])]


async def test_old_matches_raise_one_alert_and_imports_none(watch: Watch) -> None:
    await watch.start(any={"query": "failed:true"})
    await watch.post(failure(), headers=HISTORY)
    old, _, late = await watch.post(failure(20_000), failure(20_001), failure(600))
    await watch.run()
    await watch.post(failure(20_002))
    assert await watch.raised() == [("old", old), ("match", late)]


async def test_value_is_new_unless_it_was_seen_or_imported_recently(watch: Watch) -> None:
    await watch.post(failure(60, "known"), failure(31 * 1440, "forgotten"))
    await watch.start(new={"by": ["ip"], "new": "30d"})
    await watch.post(failure(1440, "imported"), headers=HISTORY)
    offsets = await watch.post(*(failure(0, ip) for ip in ["known", "imported", "forgotten", "x" * 999, "x" * 999]), {})
    await watch.run()
    await watch.post(failure(0, "forgotten"), failure(0, "x" * 999))
    assert await watch.raised() == [("new", offsets[2]), ("new", offsets[3])]


async def test_each_silence_raises_one_alert(watch: Watch) -> None:
    await watch.start(host={"by": ["host"], "silent": "3s"}, never={"query": "absent", "silent": "3s"})
    _, quiet, _ = await watch.post({"host": "a"}, {"host": "a"}, {"host": "b"})
    assert await watch.raised() == []
    await asyncio.sleep(3.1)
    for _ in range(2):
        await watch.post({"host": "b"})
        assert sorted(await watch.raised(), key=str) == [("silent", quiet), ("silent", None)]
    assert any("host=a" in message for message in watch.receiver.messages)


async def test_flood_is_bounded_and_does_not_crowd_out_another_author(watch: Watch, other: AsyncClient) -> None:
    await watch.start(any={"query": "failed:true"})
    flood = await watch.post(*[failure()] * 40)
    [honest] = await watch.post(failure(), client=other)
    kept = [*flood[: MAX_ALERTS - 1], honest]
    assert await watch.raised() == [*(("match", offset) for offset in kept), ("more", flood[MAX_ALERTS - 1])]
    [message] = watch.receiver.messages
    assert "31 more alerts" in message


async def test_window_with_too_many_records_is_reported(watch: Watch, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(evaluation, "MAX_EARLIER_MATCHES", 5)
    await watch.post(failure(), failure(), *(failure(ip=str(number)) for number in range(5)))
    await watch.start(guessing=GUESSING)
    [hidden] = await watch.post(failure())
    assert await watch.raised() == [("flood", hidden)]


async def test_padded_event_is_reported_once_for_all_rules(watch: Watch, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(evaluation, "AUTHOR_QUIET_MS", 0)  # the cluster is shared
    await watch.start(one={"query": "failed:true"}, two={"query": "user:root"})
    [padded] = await watch.post('{"a":' * 200 + '{"failed": true}' + "}" * 200)
    assert await watch.raised() == [("undecided", padded)]


async def test_later_import_cannot_make_a_value_known(watch: Watch, other: AsyncClient) -> None:
    await watch.start(new={"by": ["ip"], "new": "30d"})
    await watch.run()
    await watch.post(failure(), client=other, headers=HISTORY)
    await watch.run()
    [offset] = await watch.post(failure())
    assert await watch.raised() == [("new", offset)]
