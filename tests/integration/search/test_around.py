"""Test `list --around` on a real node."""

from __future__ import annotations

import json
from pathlib import Path

from tests.integration.streams.test_limited_tokens import ANNA, limit_anna
from tests.support.archives import client_of
from tests.support.commandline import CommandLine
from tests.support.nodes import running_cluster

START_S = 1_700_000_000


def test_surrounding_records(tmp_path: Path) -> None:
    settings = {"search": {"event_time": ["seen"]}, "tokens_file": str(limit_anna(tmp_path, "hr"))}
    with running_cluster(tmp_path / "cluster", nodes=1, settings=settings) as cluster, client_of(cluster) as client:
        streams = ("shop", "hr")
        offsets = [client.post({"n": n, "seen": START_S + n * 7 % 10}, stream=streams[n % 2]).offset for n in range(60)]
        by_time = sorted(range(60), key=lambda n: (n * 7 % 10, n))
        cli = CommandLine.of(cluster)

        def around(n: int, *options: str, cli: CommandLine = cli) -> list[int]:
            ran = cli.run("list", f"--around={offsets[n]}", "--fields=n", *options)
            assert ran.code == 0, ran
            return list(map(int, ran.out.split()))

        assert around(30) == list(range(5, 56))
        assert around(1, "--limit=2", "--newest-first") == [3, 2, 1, 0]
        assert around(59, "--limit=2", "--stream=hr") == [55, 57, 59]
        assert around(7, "--limit=0") == [7]
        assert around(by_time[20], "--limit=8", "--order=event") == by_time[12:29]
        evidence = cli.run("list", f"--around={offsets[9]}", "--limit=1", "--stream=hr", "--output=evidence").out
        assert [json.loads(line)["offset"] for line in evidence.splitlines()[1:-1]] == offsets[7:12:2]

        limited = cli.with_env(AUTH_TOKEN=ANNA)
        assert around(9, "--limit=1", cli=limited) == [7, 9, 11]
        assert around(3, "--limit=1", "--order=event", cli=limited) == [3, 13]
        limited.fails(5, "list", f"--around={offsets[8]}")

        offsets.append(client.post({"n": 60, "seen": "1970-01-01T00:00:00Z"}).offset)
        offsets.append(client.post({"n": 61}).offset)  # dated by its arrival
        by_time = list(map(int, cli.run("list", "--order=event", "--fields=n").out.split()))
        for n in (60, 61):
            assert around(n, "--limit=100", "--order=event") == by_time

        cli.fails(5, "list", "--around=100000")
        cli.fails(5, "list", "--around=0")  # an internal record
        error = cli.fails(2, "list", "--around=5", "n:1", "--from=0", "--header=a=b")
        assert "omit QUERY, --header, --from," in error["message"]
