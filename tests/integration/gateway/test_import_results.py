"""Tests of what searches find after `replicad-cli import`, and after repeating it."""

from __future__ import annotations

import gzip
import json
import os
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import requests
import yaml
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from replicad.client import Client, Record
from replicad.config.role import Role
from replicad.errors import ExitCode
from replicad.query.event import Event
from tests.support.commandline import CommandLine, CommandResult
from tests.support.gateway import TOKEN, add_token, running_gateway
from tests.support.log_files import NOW, TIME, TRAIL, ssh, write
from tests.support.nodes import PATIENT, running_cluster
from tests.support.programs import ROOT
from tests.support.waiting import PATIENCE_S

ACCESS = '192.0.2.7 - - [14/Mar/2025:09:30:00 +0000] "GET /admin HTTP/1.1" 200 9\n'
WEEK_1 = ssh("2025-03-03T09:00:00Z", "2025-03-04T09:00:00Z")
WEEK_2 = ssh("2025-03-10T09:00:00Z", "2025-03-11T09:00:00Z")
THAT_DAY = "@event_time:2025-03-14"


@dataclass
class Site:
    """A stream, and a directory to import into it."""

    cli: CommandLine
    client: Client
    stream: str
    directory: Path

    def write(self, files: dict[str, Any], modified: str = "2025-03-15") -> None:
        for name, content in files.items():
            write(self.directory / name, content, modified)

    def load(self, *options: str, code: int = 0) -> CommandResult:
        result = self.cli.run("import", "--stream", self.stream, *options, str(self.directory))
        assert result.code == code, result.err
        return result

    def load_with(self, release: Path, *options: str) -> None:
        command = [sys.executable, "-m", "replicad.cli", "import", f"--stream={self.stream}", *options]
        environment = self.cli.env | {"PYTHONPATH": str(release)}
        subprocess.run([*command, str(self.directory)], cwd=release, env=environment, check=True)

    def post(self, path: str, body: str, headers: Any = None, **query: Any) -> requests.Response:
        with requests.Session() as http:
            http.trust_env = False
            return http.post(
                self.cli.env["REPLICAD_HTTP"] + path,
                params={"stream": self.stream, **query},
                data=body.encode(),
                headers={"Authorization": f"Bearer {self.cli.env['AUTH_TOKEN']}", **(headers or {})},
            )

    def load_as_in_0_8(self, name: str, **query: str) -> None:
        path = self.directory / name
        self.post("/v1/batch", path.read_text(), file=f"{os.uname().nodename}{path}", **query).raise_for_status()

    def count(self, query: str = "*") -> int:
        return self.client.count(query, stream=self.stream, level="linearizable").total

    def records(self) -> list[Record]:
        return list(self.client.list(stream=self.stream, level="linearizable"))

    def times(self) -> list[str]:
        return [next(Event(record).cells(["@event_time"]))[0][:16] for record in self.records()]

    def fresh(self) -> Site:
        name = uuid4().hex[:8]
        return Site(self.cli, self.client, name, self.directory.with_name(name))


@pytest.fixture(scope="module")
def first_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("import")
    tokens = directory / "tokens.yaml"
    token = add_token(tokens, "importer", Role.WRITER)
    with (
        running_cluster(directory / "dev", settings={**PATIENT, "tokens_file": str(tokens)}) as cluster,
        running_gateway(directory, cluster.client_env()) as gateway,
        Client([node.address for node in cluster.nodes], token=TOKEN, timeout_s=PATIENCE_S) as client,
    ):
        cli = CommandLine.of(cluster).with_env(REPLICAD_HTTP=gateway.url, AUTH_TOKEN=token)
        yield Site(cli, client, "", directory / "logs")


@pytest.fixture
def site(first_site: Site) -> Site:
    return first_site.fresh()


SIGN_INS = [{"id": str(number), "createdDateTime": TIME, "userPrincipalName": "mira"} for number in range(3)]
AUDIT_DATA = json.dumps({"CreationTime": TIME, "Operation": "UserLoginFailed"})
CREATED = f'{{"paid": "{TIME}"}}\n'
STORE = ["--overlap=store"]
SUBSCRIPTION = {
    "owner": "1111",
    "logEvents": [{"id": "3881", "timestamp": 1741944600000, "message": f"{TIME} hello"}],
    "logStream": "i-0web",
}


def microsoft_365(*numbers: int) -> str:
    events = (json.dumps({"CreationTime": TIME, "Id": f"id-{number}", "Operation": "Login"}) for number in numbers)
    rows = ('{},"{}"\n'.format(index, event.replace('"', '""')) for index, event in enumerate(events))
    return "ResultIndex,AuditData\n" + "".join(rows)


def okta(*numbers: int) -> str:
    return "".join(f'{{"uuid": "{number}", "published": "{TIME}", "eventType": "login"}}\n' for number in numbers)


#: The files, the options, a query, and how many records match it on the day of the events.
SEARCHES: dict[str, tuple[dict[str, Any], list[str], str, int]] = {
    "CloudTrail": ({"trail.json.gz": {"Records": TRAIL}}, [], "eventName:GetSecretValue", 3),
    "CloudTrail twice": ({"trail.json.gz": {"Records": TRAIL}, "copy.json": {"Records": TRAIL}}, [], "*", 3),
    "selected IDs": ({"a.json": {"x": TRAIL}, "b.json": {"x": TRAIL}}, ["--each=/x", "--id=/eventID"], "*", 3),
    "Graph": ({"sign-ins.json": {"@odata.context": "x", "value": SIGN_INS}}, [], "userPrincipalName:mira", 3),
    "array in UTF-16": ({"trail.json": json.dumps(TRAIL, indent=2).encode("utf-16")}, [], "eventID:*", 3),
    "CSV": ({"audit.csv": f"timestamp,user\n{TIME},mira\n{TIME},mira\n"}, [], "user:mira", 2),
    "Microsoft 365": (
        {"audit.csv.gz": ('UserIds,AuditData\r\nmira,"{}"'.format(AUDIT_DATA.replace('"', '""'))).encode("utf-16")},
        [],
        "Operation:UserLoginFailed UserIds:mira",
        1,
    ),
    "envelope": ({"rows.jsonl": {"AuditData": AUDIT_DATA}}, ["--unwrap=/AuditData"], "Operation:UserLoginFailed", 1),
    "selected time": ({"shop.jsonl": CREATED}, ["--header=event_time:/paid"], "*", 1),
    "large event": ({"big.json": {"time": TIME, "user": "mira", "policy": "x" * 70_000}}, [], "user:mira", 1),
    "zone abbreviation": ({"pg.log": "2025-03-14 10:30:00.123 CET [7] LOG: x\n"}, ["--timezone=Europe/Berlin"], "*", 1),
    "constant header": ({"access.log": ACCESS}, ["--header=host=web-1"], "@header.host:web-1", 1),
    "two hosts": ({"web-1/access.log": ACCESS, "web-2/access.log": ACCESS * 2}, STORE, "*", 3),
    "one of them": ({"web-1/a.log": ACCESS, "web-2/a.log": ACCESS * 2}, STORE, "@header.import.file:web-2/a.log", 2),
    "two logs": ({"shop.access.log": ACCESS, "blog.access.log": ACCESS}, STORE, "*", 2),
    "addresses": ({"10.0.0.1": ACCESS, "10.0.0.2": ACCESS}, ["--source=relay", *STORE], "import.source:relay", 2),
    "overlapping exports": ({"a.csv": microsoft_365(1, 2, 2, 3), "b.csv": microsoft_365(3, 4, 5)}, [], "*", 5),
    "Okta": ({"a.jsonl": okta(3, 2, 1), "b.jsonl": okta(5, 4, 3, 2, 1)}, [], "*", 5),
    "empty cell": ({"a.csv": f"time,error\n{TIME},\n{TIME},denied\n"}, [], "NOT error:*", 1),
    "stack trace": ({"app.log": f"{TIME} failed\njava.lang.Error: order\n\tat main\n"}, [], "order", 1),
    "origin": ({"logs.json": SUBSCRIPTION}, ["--unwrap=/message"], "wrapper.owner:1111 wrapper.logStream:i-0web", 1),
    "W3C": ({"u_ex.log": "#Fields: date time c-ip\n2025-03-14 09:30:00 192.0.2.7\n"}, [], "c-ip:192.0.2.7", 1),
    "code page": ({"a.csv": f"time,user\n{TIME},Jürgen\n".encode("cp1252")}, ["--encoding=cp1252"], "user:Jürgen", 1),
    "compressed copy": ({"access.log": ACCESS, "access.log.gz": ACCESS}, [], "*", 1),
    "hidden directory": ({"access.log": ACCESS, ".snapshot/access.log": ACCESS}, [], "*", 1),
}


@pytest.mark.parametrize("name", SEARCHES)
def test_events_are_found_once_on_their_day(site: Site, name: str) -> None:
    files, options, query, expected = SEARCHES[name]
    site.write(files)
    site.load(*options)
    total = site.count()
    site.load(*options)
    assert (site.count(f"{query} {THAT_DAY}"), site.count()) == (expected, total)


#: The file's name, when it was modified, the options, the timestamps of its lines, and their event times.
TIMES = [
    ("auth.log-20230618.gz", NOW, [], ["Jun 14 09:30:00"], ["2023-06-14T09:30"]),
    ("auth.log", "2006-01-02", [], ["Dec 31 23:59:00", "Jan  1 00:01:00"], ["2005-12-31T23:59", "2006-01-01T00:01"]),
    (
        "auth-2024-03-01.log",
        "2024-06-01",
        [],
        ["Mar  1 09:00:00", "May 30 09:00:00"],
        ["2024-03-01T09:00", "2024-05-30T09:00"],
    ),
    ("last.log", "2006-01-02", [], ["Jan  1 00:01:00", "Dec 31 23:59:00"], ["2006-01-01T00:01", "2005-12-31T23:59"]),
    (
        "quiet.log",
        "2024-06-02",
        [],
        ["May  1 00:00:00", "Oct  1 00:00:00", "Feb  1 00:00:00", "Jun  1 00:00:00"],
        ["2023-05-01T00:00", "2023-10-01T00:00", "2024-02-01T00:00", "2024-06-01T00:00"],
    ),
    ("a", NOW, ["--year=2023"], ["Dec 31 23:59:00", "Jan  1 00:01:00"], ["2023-12-31T23:59", "2024-01-01T00:01"]),
    (
        "unset-clock.log",
        NOW,
        ["--year=2024"],
        ["Feb 21 12:00:00", "Jan 11 00:00:01", "Feb 21 12:00:01"],
        ["2024-02-21T12:00", "2024-01-11T00:00", "2024-02-21T12:00"],
    ),
    (
        "clocks-go-back.log",
        "2024-11-04",
        ["--timezone=America/New_York"],
        ["Nov  3 01:50:00", "Nov  3 01:49:00", "Nov  3 01:10:00", "Nov  3 01:55:00", "Nov  3 02:10:00"],
        ["2024-11-03T05:50", "2024-11-03T05:49", "2024-11-03T06:10", "2024-11-03T06:55", "2024-11-03T07:10"],
    ),
    (
        "newest-first.log",
        NOW,
        ["--timezone=Europe/Berlin"],
        ["2024-10-27 03:10:00", "2024-10-27 02:10:00", "2024-10-27 02:50:00"],
        ["2024-10-27T02:10", "2024-10-27T01:10", "2024-10-27T00:50"],
    ),
    (
        "postgresql.log",
        NOW,
        ["--timezone=Europe/Berlin"],
        ["2024-10-27 02:10:00 CET", "2024-10-27 02:10:00 CEST", "2024-10-27 02:10:00 UTC"],
        ["2024-10-27T01:10", "2024-10-27T00:10", "2024-10-27T02:10"],
    ),
]


@pytest.mark.parametrize(("name", "modified", "options", "stamps", "expected"), TIMES, ids=[row[0] for row in TIMES])
def test_lines_are_dated(
    site: Site, *, name: str, modified: str, options: list[str], stamps: list[str], expected: list[str]
) -> None:
    site.write({name: ssh(*stamps)}, modified)
    [plan] = site.load(*options, "--dry-run", "--output=json").objects
    site.load(*options)
    assert site.times() == expected
    assert [entry["event_time"][:16] for entry in plan["sample"]] == expected[:3]
    assert site.count("@assumed_year:*") == 0


def test_year_that_the_node_would_assume_remains_marked_as_a_guess(site: Site) -> None:
    last_week = datetime.now(UTC) - timedelta(days=7)
    site.write({"auth.log": ssh(f"{last_week:%b %e %T}")}, last_week.isoformat())
    site.write({"copied.log": ssh(f"{last_week - timedelta(days=100):%b %e %T}")}, NOW)
    site.load()
    assert site.count("@assumed_year:*") == 2


def test_year_from_the_time_of_a_copy_keeps_the_order_and_is_marked_as_a_guess(site: Site) -> None:
    days = [datetime.now(UTC) + timedelta(days=days) for days in (-20, -3, 15)]
    stamps = [f"{day:%b} {min(day.day, 28):2} 09:00:00" for day in days]
    site.write({"auth.log.1": ssh(stamps[0]), "auth.log": ssh(*stamps[1:])}, NOW)
    site.load()
    assert site.times() == sorted(site.times())
    site.write({"leap.log": ssh("Feb 28 09:00:00", "Feb 29 09:00:00", "Mar  1 09:00:00")}, "2025-06-01")
    site.load()
    assert site.times()[3:] == ["2024-02-28T09:00", "2024-02-29T09:00", "2024-03-01T09:00"]
    assert site.count("@assumed_year:*") == 6


def test_moved_copy_with_the_same_source_adds_nothing(site: Site) -> None:
    site.write({"auth.log": ssh("Mar  3 09:00:00")})
    site.load("--source=web-1")
    site.directory = site.directory.rename(f"{site.directory}-archive")
    site.write({"auth.log": ssh("Mar  3 09:00:00")}, NOW)  # from which another year is derived
    assert "keep their year" in site.load("--source=web-1").err
    site.load("--source=web-1", str(site.directory.parent), code=ExitCode.USAGE)
    assert site.times() == ["2025-03-03T09:00"]
    site.load("--source=web-2")
    assert site.count() == 2


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("auth.log", WEEK_1),
        ("events.jsonl", f'{{"time": "{TIME}", "n": 1}}\n{{"time": "{TIME}", "n": 2}}\n'),
        ("pretty.json", f'{{\n  "time": "{TIME}"\n}}\n{{\n  "time": "{TIME}",\n  "n": 2345678\n}}\n'),
        ("audit.csv", f'time,note\n{TIME},one\n{TIME},"two\nlines"\n'),
    ],
)
def test_unfinished_entry_is_stored_once_it_is_complete(site: Site, name: str, content: str, encoding: str) -> None:
    site.write({name: content[:-7].encode(encoding)}, NOW)
    assert "--finished" in site.load().err
    assert site.count() == 1
    site.write({name: content.encode(encoding)}, NOW)
    assert site.load().err == ""
    assert (site.count(), site.count("@unparsed:true")) == (2, 0)


def test_unterminated_line_is_stored_if_the_file_is_finished(site: Site) -> None:
    site.write({"old.log": WEEK_1[:-1]})
    site.write({"new.log.gz": ssh(TIME, TIME)[:-1], "new.json": TRAIL[0]}, NOW)
    assert site.load().err == ""
    site.write({"new.log": WEEK_2[:-1]}, NOW)
    site.load("--finished")
    assert site.count() == 7


@pytest.mark.parametrize("change", ["--timezone=+01:00", "--year=2020", "--program=sshd", "--header=host=web-2"])
def test_rerun_with_other_settings_fails_and_stores_nothing(site: Site, change: str) -> None:
    site.write({"auth.log": ssh("Mar  3 09:00:00")})
    site.load()
    site.write({"auth.log.1": ssh("Mar  3 09:00:00", "Mar  4 09:00:00"), "auth.log": ssh("Mar  5 09:00:00")})
    assert "already imported with a different" in site.load(change, code=ExitCode.STORAGE).err
    assert site.count() == 1


@pytest.mark.parametrize(
    ("content", "change", "code"),
    [
        ({"Records": TRAIL[:1]}, "--header=op:/eventName", ExitCode.STORAGE),
        ({"Records": TRAIL[:1]}, "--id=/eventName", 0),
        (SIGN_INS[0], "--id=/id", 0),
    ],
)
def test_rerun_with_an_option_that_changes_the_ids_adds_nothing(
    site: Site, content: object, change: str, code: int
) -> None:
    site.write({"events.json": content})
    site.load()
    site.load(change, code=code)
    assert site.count() == 1
    site = site.fresh()
    site.write({"events.json": content})
    site.load(change)
    site.load(change)
    assert site.count() == 1


def numbered(numbers: Iterable[int], text: str = "request") -> str:
    start = datetime.fromisoformat(TIME)
    return "".join(f"{start + timedelta(seconds=number):%FT%TZ} {text}\n" for number in numbers)


#: What is imported first, what the directory is then, and how many entries of that are new.
OVERLAPS: dict[str, tuple[dict[str, str], dict[str, str], int]] = {
    "moved and grown": ({"a/app.log": numbered(range(3))}, {"b/app.log": numbered(range(500))}, 497),
    "secret removed": ({"app.log": numbered(range(50))}, {"app.log": numbered([0, *range(2, 50)])}, 0),
    "first line removed": ({"app.log": numbered(range(2))}, {"app.log": numbered(range(1, 50))}, 48),
    "next export": ({"1.log": numbered(range(900))}, {"2.log": numbered(range(1800, 898, -1))}, 901),
    "wider export": ({"1.log": numbered(range(5000, 5070))}, {"2.log": numbered(range(20_000))}, 19_930),
    "concatenated": ({"1.log": numbered(range(4322, 4327))}, {"2.log": numbered(range(9000))}, 8995),
    "one line amid a rewrite": ({"app.log": numbered([777])}, {"app.log": numbered(range(2000))}, 1999),
    "export since the last second": (
        {"e-2025-03-14.log": numbered(range(40))},
        {"e-2025-03-14.log": numbered(range(40)), "e-2025-03-15.log": numbered(range(39, 80))},
        40,
    ),
    "repeated line": ({"1.log": numbered([0, 0])}, {"2.log": numbered([0, 0, 0])}, 1),
    "stack trace": (
        {"1.log": f"{numbered([0])}\tat main\n"},
        {"2.log": f"{numbered([-1])}\tat main\n{numbered([0])}"},
        2,
    ),
    "undated": ({"job.log": "started\ndeleted\nok\n"}, {"job.log": "started\ndeleted\nFAILED\n"}, 1),
}


@pytest.mark.parametrize("way", ["skip", "store"])
@pytest.mark.parametrize("name", OVERLAPS)
def test_overlap_stops_the_file_until_the_user_decides(site: Site, name: str, way: str) -> None:
    before, after, new = OVERLAPS[name]
    site.write(before)
    site.load("--allow-undated")
    total = site.count()
    shutil.rmtree(site.directory)
    site.write(after, "2025-03-16")
    assert f"--overlap={way}" in site.load("--allow-undated", code=ExitCode.STORAGE).err
    assert site.count() == total
    if way == "store":  # but the start of an edited log is certainly the same
        new = sum(text.count("\n") for text in after.values() if text not in before.values())
        new -= name == "secret removed"
    for _ in range(2):
        site.load("--allow-undated", f"--overlap={way}")
        assert site.count() == total + new


def test_reformatted_file_is_not_stored_again_unasked(site: Site) -> None:
    event = {"time": TIME, "user": {"name": "a: b"}, "roles": [1, 2]}
    site.write({"a.csv": f"time,user,action\n{TIME},mira,in\n", "a.json": json.dumps([event], indent=2)})
    site.load()
    site.write({"a.csv": f"action,time,user\nin,{TIME},mira\n", "a.json": json.dumps(event, separators=(",", ":"))})
    assert site.load(code=ExitCode.STORAGE).err.count("--overlap=skip") == 2
    assert site.count() == 2


def test_equal_lines_that_are_evidently_different_events_are_stored(site: Site) -> None:
    health_check = numbered([50], "GET /health")
    site.write({f"{host}/a.log": numbered(range(9), host) + health_check + numbered([99], host) for host in "ab"})
    site.write({"busy.log.1": numbered([1000, 1001]), "busy.log": numbered([1001, 1002])})
    site.load()
    assert (site.count("health"), site.count("request")) == (2, 4)


def test_table_is_not_stored_again_as_text_unasked(site: Site) -> None:
    table = f"timestamp,user\n{TIME},mira\n2025-03-14T23:00:00Z,bo\n"
    site.write({"audit.csv": table, "auth.log": WEEK_1})
    site.load()
    site.write({"audit.csv": f"{table}{TIME}\n"})
    assert "omit --format lines" in site.load("--format=lines", code=ExitCode.STORAGE).err
    assert site.count() == 4
    site.load("--format=lines", "--overlap=store")
    assert site.count() == 8


def test_scheduled_import_withholds_an_export_in_another_form(site: Site) -> None:
    options = [f"--state={site.directory}-state", "--modified-since=7d"]
    site.write({"a.json": okta(*range(9))}, NOW)
    site.load(*options)
    site.write({"again.json": okta(0, 9).replace("{", "{ ")}, NOW)
    site.load(*options)
    assert site.count() == 11
    site.write({"b.json": okta(*range(1, 9)).replace("{", "{ ")}, NOW)
    assert "--missed ignore" in site.load(*options, code=ExitCode.STORAGE).err
    assert site.count() == 11


def test_ragged_row_does_not_hold_up_a_scheduled_import(site: Site) -> None:
    site.write({"audit.csv": f"timestamp,user,action\n{TIME},mira,in\n{TIME},bo\n{TIME},cy,in\n"}, NOW)
    site.load(f"--state={site.directory}-state", "--modified-since=7d")
    assert (site.count(), site.count("action:in")) == (3, 2)


@pytest.mark.parametrize("row", [f'{TIME},"bo,out\n{TIME},di,out\n{TIME},ed",out', f'{TIME},"di"x,out'])
def test_scheduled_import_keeps_doubtful_quotes_as_text(site: Site, row: str) -> None:
    options = [f"--state={site.directory}-state", "--modified-since=7d"]
    table = f"timestamp,user,action\n{TIME},mira,in\n{row}\n{TIME},cy,in\n"
    site.write({"audit.csv": table}, NOW)
    assert "1 row is stored as text" in site.load(*options).err
    site.write({"audit.csv": f"{table}{TIME},al,in\n"}, NOW)
    site.load(*options)
    assert (site.count(), site.count("action:in"), site.count("action:out")) == (4, 3, 0)
    assert site.records()[1].payload.decode() == row


@pytest.mark.parametrize(
    ("timestamp", "remedy"),
    [("03/04/2025 09:30:00", "--time-format=dmy"), ("2025-04-03 11:30:00 CEST", "--timezone=Europe/Berlin")],
)
def test_scheduled_import_waits_for_the_option_that_its_times_need(site: Site, timestamp: str, remedy: str) -> None:
    options = [f"--state={site.directory}-state", "--modified-since=7d"]
    site.write({"a.csv": f"time,user\n{timestamp},mira\n", "b.log": f"{numbered([1, 2])}{timestamp} forged\n"}, NOW)
    assert remedy.partition("=")[0] in site.load(*options, code=ExitCode.STORAGE).err
    assert (site.count("import.file:a.csv"), site.count("import.file:b.log")) == (0, 3)
    site.load(*options, remedy)
    assert site.times()[-1] == "2025-04-03T09:30"


def test_small_files_share_their_commits(site: Site) -> None:
    site.write({f"{number}.log": numbered([number]) for number in range(300)})
    files = site.load("--output=json").objects
    assert [(file["records"], file["duplicates"]) for file in files] == [(1, 0)] * 300
    assert len({record.time_ms for record in site.records()}) < 10


def test_entry_that_the_gateway_splits_is_stored_once(site: Site) -> None:
    site.write({"a.log": f"{TIME} {'x ' * 1_500_000}\n"})
    assert [site.load("--output=json").objects[0]["duplicates"] for _ in range(2)] == [0, 3]


@pytest.mark.parametrize("body", ["x", '[0,{},{},"","",[],[9]]\nshort', '[0,{"a":1},{},"","",["k"],[0]]\n', "[" * 9999])
def test_malformed_request_is_rejected(site: Site, body: str) -> None:
    assert site.post("/v1/import", f"{body}\n").status_code == 400


@pytest.fixture(scope="module")
def release_0_9(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("0.9")
    archive = subprocess.run(["git", "archive", "c986ccb4", "replicad"], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("needs the repository's history")
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    return directory


#: Files that this release reads differently, and a line to append to each.
CONVERTED = {
    "app.log": (f"{TIME} failed\n\tat main\n", f"{TIME} new\n"),
    "audit.csv": (f"time,user,error\n{TIME},mira,\n   \n{TIME},bo,denied\n", f"{TIME},new,\n"),
    "microsoft.csv": (microsoft_365(1, 2), microsoft_365(3).partition("\n")[2]),
    "okta.jsonl": (okta(1, 2), okta(3)),
    "u_ex.log": ("#Fields: date time c-ip\n2025-03-14 09:30:00 192.0.2.7\n", "2025-03-14 09:30:01 192.0.2.8\n"),
    "table.txt": (f"time\tamount [EUR]\n{TIME}\t5\n", f"{TIME}\t6\n"),
    "mac.log": (f"{TIME} a\r{TIME} b\n".replace("\n", "\r"), ""),
    "logs.json": (json.dumps(SUBSCRIPTION), ""),
    "job.log": ("started\n", "finished\n"),
}


@pytest.mark.parametrize("is_scheduled", [False, True])
def test_import_that_0_9_began_continues(site: Site, release_0_9: Path, is_scheduled: bool) -> None:
    options = ["--allow-undated", "--finished"]
    if is_scheduled:
        options += [f"--state={site.directory}-state", "--modified-since=7d"]
    site.write({name: content for name, (content, _) in CONVERTED.items()}, NOW)
    site.load_with(release_0_9, *options)
    assert site.count("import.file:u_ex.log") == 2
    total = site.count()
    site.write({name: content + line for name, (content, line) in CONVERTED.items()}, NOW)
    for _ in range(2):
        site.load(*options)
        assert site.count() == total + sum(bool(line) for _, line in CONVERTED.values())
    site.write({"audit.csv": CONVERTED["audit.csv"][0].replace("bo", "redacted")}, NOW)
    site.load(*options, code=ExitCode.STORAGE)
    assert site.count("redacted") == 0


def test_file_that_0_9_imported_is_recognized_after_it_was_trimmed_or_moved(site: Site, release_0_9: Path) -> None:
    site.cli = site.cli.with_env(AUTH_TOKEN=TOKEN)
    lines = [f"Mar  4 09:30:{second:02} web-1 app: line\n" for second in range(20)]
    table = "time,user,error\n" + numbered(range(20), ",mira,").replace(" ", "")
    site.write({"trimmed.log": "".join(lines), "sorted.log": numbered(range(20)), "a/table.csv": table})
    site.load_with(release_0_9)
    shutil.rmtree(site.directory)
    site.write({"trimmed.log": "".join(lines[1:]), "sorted.log": numbered(range(30, -1, -1)), "b/table.csv": table})
    site.write({"other-server.log": numbered(range(20), "reply")})
    assert site.load(code=ExitCode.STORAGE).err.count("an earlier release has imported") == 3
    assert site.count() == 60 + 20
    site.load("--overlap=store")
    site.load()
    assert site.count() == 80 + 19 + 31 + 20


def test_scheduled_import_withholds_what_0_9_imported_before_a_file_was_trimmed(site: Site, release_0_9: Path) -> None:
    options = [f"--state={site.directory}-state", "--modified-since=7d"]
    site.write({"app.log": numbered(range(20))}, NOW)
    site.load_with(release_0_9, *options)
    site.write({"app.log": numbered(range(1, 23))}, NOW)
    assert "19 entries" in site.load(*options, code=ExitCode.STORAGE).err
    site.load(*options, "--missed=ignore")
    assert site.count() == 23


@pytest.mark.parametrize("rotated", ["old/auth.log.1", "auth.log.1.old"])
def test_other_kinds_of_rotation_add_nothing(site: Site, rotated: str) -> None:
    site.write({"auth.log": WEEK_1})
    site.load()
    site.write({"auth.log": "", rotated: WEEK_1})
    site.load()
    site.directory = (site.directory / rotated).parent
    site.load()
    assert site.count() == 2


def test_remedy_for_one_file_does_not_duplicate_the_others(site: Site) -> None:
    site.write({"auth.log": WEEK_1, "shop.jsonl": CREATED * 2})
    assert "--time-field=paid" in site.load(code=ExitCode.STORAGE).err
    site.load("--time-field=paid")
    assert (site.count(), site.count("@undated:true")) == (4, 0)


def test_file_that_0_8_imported_keeps_its_ids_through_rotation(site: Site) -> None:
    site.write({"auth.log": WEEK_1, "trail.json": {"Records": TRAIL}, "by-id.json": {"Records": [TRAIL[0] | {"a": 1}]}})
    site.load_as_in_0_8("auth.log")
    site.load_as_in_0_8("trail.json", each="/Records")
    site.load_as_in_0_8("by-id.json", each="/Records", id="/eventID")
    site.write({"auth.log": WEEK_1 + WEEK_2})
    site.load()
    assert site.count() == 8
    site.write({"auth.log.2.gz": WEEK_1 + WEEK_2, "auth.log": ssh(TIME)})
    site.load()
    assert site.count() == 9


def test_files_that_0_8_imported_are_told_apart_despite_a_banner(site: Site) -> None:
    site.write({"a.log.1": f"banner\n{WEEK_1}", "a.log": f"banner\n{WEEK_2}"})
    site.load_as_in_0_8("a.log.1")
    site.load_as_in_0_8("a.log")
    site.write({"a.log.2": f"banner\n{WEEK_1}", "a.log.1": f"banner\n{WEEK_2}", "a.log": ""})
    site.load()
    assert site.count() == 6


def test_table_that_0_8_imported_as_text_is_not_converted_unasked(site: Site) -> None:
    site.write({"audit.csv": f"timestamp,user\n{TIME},mira\n"})
    site.load_as_in_0_8("audit.csv")
    assert "continues as text" in site.load().err
    site.load("--format=lines")
    assert site.count() == 2
    site.load("--format=csv")
    assert site.count("user:mira") == 1


def test_concurrent_uploads_get_their_own_results(site: Site) -> None:
    def upload(number: int) -> Any:
        response = site.post("/v1/batch", ssh(*[TIME] * (1 + number % 5)), log=str(number), label="host=web-1")
        return response.json()["records"], response.json()["duplicates"]

    with ThreadPoolExecutor(16) as pool:
        assert len(list(pool.map(upload, range(0, 100, 2)))) == 50
        results = list(pool.map(upload, range(100)))
    assert results == [(1 + number % 5, 0 if number % 2 else 1 + number % 5) for number in range(100)]
    assert site.count() == 300


def test_event_in_concurrent_uploads_of_different_files_is_stored_once(site: Site) -> None:
    def upload(number: int) -> int:
        body = f'{{"eventID": "event-{number // 8}", "eventTime": "{TIME}"}}\n'
        response = site.post("/v1/batch", body, log=str(number), label=f"import.file={number}", id="/eventID")
        response.raise_for_status()
        return int(response.json()["duplicates"])

    with ThreadPoolExecutor(16) as pool:
        assert sum(pool.map(upload, range(80))) == 70
    assert site.count() == 10


@pytest.mark.parametrize("skip", [["0-1"], ["2-1"], ["3-4", "4-5"], ["1"], ["1-٢"]])
def test_invalid_skip_is_rejected(site: Site, skip: list[str]) -> None:
    assert site.post("/v1/batch", WEEK_1, log="a", skip=skip).status_code == 400


def test_ids_never_change(site: Site) -> None:
    site.stream = "pinned"
    site.write({"auth.log.1": WEEK_1, "audit.csv": f"time,user\n{TIME},Zoë\n", "notes.txt.1": "undated\n"})
    site.load("--source=web-1", "--allow-undated")
    ids = sorted(record.id.removeprefix(f"{site.stream}:") for record in site.records())
    assert ids == [
        "import/2db774a0455d495e~9e875a3e1cb1cb059fa20cdd",
        "import/4d4c9c9921b45fb7~0c26bbee8d39dae898749b63",
        "import/7856e7b88f519f86~f96009b60d2ee321ef8d402b",
        "import/932d6ad0200d06ad~12bee30e1a16ba1344aba790",
    ]


def test_only_an_import_can_hide_failed_logins_from_the_shipped_jobs(site: Site) -> None:
    line = ssh("Mar 14 09:30:00").strip()
    site.write({"auth.log": f"{line}\n"})
    site.load()
    envelope = json.dumps({"event": line, "fields": {"import.history": "true"}, "flag": "true"})
    marked = {"header": "import.history:/flag", "unwrap": "/event"}
    responses = [
        site.post("/services/collector/event", envelope),
        site.post("/v1/batch", envelope, **marked),
        site.post("/v1/batch", envelope, log="name", **marked),
        site.post("/v1/batch", json.dumps({"message": line, "import.history": 1, "@header.import.history": 1})),
        site.post("/v1/messages", line, {"X-Flag": "true"}, header="import.history:X-Flag"),
        site.post("/v1/messages", line, {"Replicad-Headers": "import.history=true"}),
    ]
    assert all(response.ok for response in responses)
    assert site.post("/v1/batch", line, label="import.history=true").status_code == 400
    jobs = yaml.safe_load((ROOT / "packaging/monitoring/prometheus-count-scrape.yml").read_text())["scrape_configs"]
    assert [site.count(job["params"]["q"][0]) for job in jobs] == [len(responses)]


class _Rotating:
    """A log that is written and rotated as by logrotate. Its lines repeat, and its clock advances only on request."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True)
        self._current = directory / "app.log"
        self._current.touch()
        self._rotated: list[Path] = []  # newest first
        self._seconds = count(1)
        self._second = 0
        self.lines: list[list[bytes]] = [[]]  # of each file, oldest first
        self._unwritten = b""

    def tick(self) -> None:
        self._second = next(self._seconds)

    def append(self, *, word: str = "a", cut: int = 0) -> None:
        line = f"2025-03-14T09:30:{self._second:02}Z web-1 app[7]: {word}".encode()
        self.finish()
        self.lines[-1].append(line)
        self._unwritten = line + b"\n"
        self.finish(len(self._unwritten) - cut)

    def finish(self, size_bytes: int = 1000) -> None:
        with self._current.open("ab") as file:
            file.write(self._unwritten[:size_bytes])
        self._unwritten = self._unwritten[size_bytes:]

    def rotate(self, *, copies: bool) -> None:
        self.finish()
        for index, path in reversed(list(enumerate(self._rotated))):
            self._rotated[index] = path.rename(path.with_name(path.name.replace(str(index + 1), str(index + 2))))
        self._rotated.insert(0, self._current.with_name("app.log.1"))
        (shutil.copy if copies else shutil.move)(self._current, self._rotated[0])
        self._current.write_bytes(b"")
        self.lines.append([])

    def move(self, name: str) -> None:
        directory = self._current.parent.rename(self._current.parent.with_name(name))
        self._current = directory / self._current.name
        self._rotated = [directory / path.name for path in self._rotated]

    def copy(self, name: str) -> None:
        self.finish()
        shutil.copy(self._current, self._current.with_name(name))

    def remove_line(self, index: int) -> None:
        """Edit the current file."""
        self.finish()
        lines = self._current.read_bytes().splitlines(keepends=True)
        if lines:
            del lines[index % len(lines)]
            self._current.write_bytes(b"".join(lines))

    def compress(self) -> None:
        for index, path in enumerate(self._rotated):
            if path.suffix != ".gz":
                self._rotated[index] = path.with_name(f"{path.name}.gz")
                self._rotated[index].write_bytes(gzip.compress(path.read_bytes()))
                path.unlink()


STEPS = ["a", "a", "b", "half", "tick", "rename", "copytruncate", "compress", "import", "import"]
EDITS = ["move", "copy", "remove first", "remove second"]


@pytest.mark.timeout(900)
@settings(phases=[Phase.generate])  # each attempt takes seconds, which is too slow for shrinking
@given(st.lists(st.sampled_from(STEPS + EDITS), min_size=8, max_size=30), st.booleans())
def test_rotation_between_imports_neither_loses_nor_repeats_lines(
    first_site: Site, steps: list[str], has_equal_lines: bool
) -> None:
    """With equal lines, the user cannot tell either, and stores them. Otherwise, a match is always the same event."""
    site = first_site.fresh()
    log = _Rotating(site.directory / "logs")
    has_stored_again = False

    def load() -> None:
        nonlocal has_stored_again
        result = site.cli.run("import", "--stream", site.stream, str(site.directory))
        if result.code:
            assert "--overlap=skip" in result.err
            has_stored_again |= has_equal_lines
            site.load("--overlap=store" if has_equal_lines else "--overlap=skip")

    for number, step in enumerate(steps):
        match step:
            case "a" | "b" | "half":
                log.append(word=step if has_equal_lines else str(number), cut=5 * (step == "half"))
            case "tick":
                log.tick()
            case "rename" | "copytruncate":
                log.rotate(copies=step == "copytruncate")
            case "compress":
                log.compress()
            case "move":
                log.move(f"moved-{number}")
            case "copy":
                log.copy(f"copy-{number}")
            case "remove first" | "remove second" if not has_equal_lines:
                log.finish()
                load()
                log.remove_line(step == "remove second")
            case "import":
                load()
    log.finish()
    load()
    written = Counter(line for lines in log.lines for line in lines)
    stored = Counter(record.payload for record in site.records())
    assert stored >= written
    assert stored.keys() == written.keys()
    assert has_stored_again or stored == written
