"""Test event order, distinct counts and sums on real nodes. The property tests cover their exactness."""

from __future__ import annotations

from itertools import islice
from pathlib import Path

import pytest

from replicad.client import Client
from replicad.client.read import timeline
from tests.support.commandline import CommandLine
from tests.support.nodes import TOKEN, running_cluster
from tests.support.waiting import PATIENCE_S

START_S = 1_700_000_000


def test_investigation_with_a_failover(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    events = [
        {"n": n, "time": START_S + n * 7 % 10, "ip": "ab"[n % 2], "user": n % 4 if n % 2 else 0} for n in range(300)
    ]
    expected = sorted(range(300), key=lambda n: (n * 7 % 10, n))
    with (
        running_cluster(tmp_path) as cluster,
        Client([node.address for node in cluster.nodes], token=TOKEN, timeout_s=PATIENCE_S) as client,
    ):
        list(client.post_many(events))
        cli = CommandLine.of(cluster)

        def output(*arguments: str) -> list[str]:
            return cli.succeeds(*arguments, "--level=linearizable").out.replace("\t", ",").split()

        assert output("list", "--order=event", "--fields=n", "-n", "3") == list(map(str, expected[-3:]))
        assert output("list", "--order=event", "--fields=n", "--newest-first", "--limit=1") == [str(expected[-1])]
        first_second = ("--clock=event", "--until=2023-11-14T23:13:21", "--timezone=Europe/Berlin")
        assert output("list", *first_second, "--fields=@event_time") == ["2023-11-14T23:13:20.000+01:00"] * 30
        page = client.page(clock="event", until="2023-11-14T23:13:21", timezone="Europe/Berlin", level="linearizable")
        assert len(page.records) == 30
        assert output("count", "--by=ip", "--distinct=user") == ["b,150,2", "a,150,1"]
        assert output("count", "--by=ip", "--sum=n", "--top=1", "--output=csv")[1:] == ['"b",150,22500']
        assert output("count", "--sum=n") == ["44850"]
        assert cli.run("count", "--sum=ip", "--output=json").objects[0]["not_numbers"] == 300
        assert cli.run("list", "--order=event", "--output=evidence").code == 2

        monkeypatch.setattr(timeline, "MAX_KEYS", 20)
        records = client.list(order="event", level="linearizable")
        listed = list(islice(records, 30))
        cluster.kill(client.status().master)
        client.post({"n": -1, "time": START_S + 5})
        assert [record.json()["n"] for record in [*listed, *records]] == expected
