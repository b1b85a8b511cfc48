"""Tests for query arguments in the CLI, and for printing counts and fields."""

from __future__ import annotations

import csv
import json
import subprocess
import sys
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from io import StringIO

import click
import pytest

from replicad.cli import listing
from replicad.cli.count import print_counts
from replicad.cli.fields import print_fields
from replicad.cli.filters import caret_lines
from replicad.cli.main import cli
from replicad.cli.options import Session
from replicad.cli.output import Output
from replicad.cli.records import RecordPrinter
from replicad.client import CountRow, Counts, Explanation, Field, RecentFields, Record

HOUR_MS = 3_600_000
EXPLANATION = Explanation("*", "event", event_time_fields=("created",))
HOSTILE = "=1\x1b[2J\n\t\u202e"


class Terminal(StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture(autouse=True)
def plain_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setenv("COLUMNS", "20")


def printed(form: str, work: Callable[[Output], None]) -> list[str]:
    stream = Terminal() if form == "terminal" else StringIO()
    work(Output(Session(json=form == "json", csv=form == "csv"), stream))
    return stream.getvalue().removeprefix("\ufeff").splitlines()


def counted(form: str, *rows: CountRow, by: tuple[str, ...] = (), every_ms: int = 0) -> list[str]:
    total = sum(row.count for row in rows)
    counts = Counts(total, rows, len({row.values for row in rows}), by, every_ms, range(total), False, EXPLANATION)
    return printed(form, lambda output: print_counts(output, counts))


def listed(form: str, event: object, fields: Sequence[str] = (), *, full: bool = False, **given: str) -> list[str]:
    options = {"extract": None, "clock": "arrival", "timezone": None, **given}
    record = Record(7, 1, 0, "id-7", "shop", {"kind": "x"}, json.dumps(event).encode(), True)
    return printed(
        form, lambda output: RecordPrinter(output, options, fields=fields, full=full).print([record], EXPLANATION)
    )


@pytest.mark.parametrize("cut", ["top", "rarest"])
def test_the_number_of_values_says_if_it_includes_none(cut: str) -> None:
    counts = Counts(3, (CountRow(None, ("x",), 2),), 2, ("a",), 0, range(3), False, EXPLANATION, missing=1)
    lines = printed("terminal", lambda output: print_counts(output, counts, cut=cut))
    assert lines[-1] == f"3 records; the {cut} 1 of 2 values, counting (none) as one"


@pytest.mark.parametrize(
    ("arguments", "query"),
    [
        (["-n5"], None),
        (["a:b", "-n", "5", "OR", "c"], "a:b OR c"),
        (["-name:x y"], "-name:x y"),
        (["--scan", "-host:x", "-(a)"], "-host:x -(a)"),
        (["--", "-rf"], "-rf"),
    ],
)
def test_the_arguments_become_one_query(arguments: list[str], query: str | None) -> None:
    options = listing.command.make_context("list", ["--id", "-a:b", *arguments]).params
    assert (options["query"], options["id"]) == (query, "-a:b")


@pytest.mark.parametrize("arguments", [[""], ["a", ""], ["user:Anna B", "verb:get"], ["--fields", "a,", "b"], ["-x"]])
def test_arguments_that_may_mean_something_else_are_rejected(arguments: list[str]) -> None:
    with pytest.raises(click.UsageError):
        listing.command.make_context("list", arguments)


def test_the_caret_is_below_the_fault() -> None:
    assert caret_lines("删除\na=b", 4, columns=80) == "  删除 a=b\n        ^"
    assert caret_lines("a OR", 4, columns=80) == "  a OR\n      ^"
    line, caret = caret_lines("a" * 500 + "=" + "b" * 500, 500, columns=40).splitlines()
    assert (len(line), line.index("=")) == (40, caret.index("^"))


def test_a_plain_count_is_only_its_number() -> None:
    assert counted("terminal", CountRow(None, (), 1234)) == counted("pipe", CountRow(None, (), 1234)) == ["1234"]
    assert (counted("pipe"), counted("csv")) == (["0"], ['"count"', "0"])


def test_empty_periods_are_shown_and_many_take_one_line() -> None:
    rows = [CountRow(hour * HOUR_MS, (), count) for hour, count in ((0, 1000), (2, 450), (24, 1))]
    assert counted("terminal", *rows, every_ms=HOUR_MS) == [
        "EVENT (UTC)       COUNT",
        "1970-01-01 00:00  1,000  ██████████",
        "1970-01-01 01:00      0",
        "1970-01-01 02:00    450  ████▌",
        "(21 periods)          0",
        "1970-01-02 00:00      1  ▏",
        "1,451 records",
    ]
    assert counted("pipe", *rows, every_ms=HOUR_MS)[1] == "1970-01-01T02:00:00.000Z\t450"


@pytest.mark.parametrize("form", ["terminal", "pipe", "csv", "json"])
def test_no_value_looks_like_another_or_like_none(form: str) -> None:
    values = [None, "", " ", "-", r"\x2d", "(none)", '"(none)"', "null", "a", "a "]
    assert len({tuple(counted(form, CountRow(None, (value,), 1), by=("user",))) for value in values}) == len(values)


@pytest.mark.parametrize("form", ["terminal", "pipe", "csv", "json"])
def test_hostile_names_and_values_are_escaped(form: str) -> None:
    def lines_with(text: str) -> list[str]:
        recent = RecentFields(1, (Field(text, 1, text),), range(1), EXPLANATION)
        return [
            *counted(form, CountRow(None, (text,), 1), by=(text,)),
            *listed(form, {text: [text, "b"]}, [text]),
            *listed(form, {"__REALTIME_TIMESTAMP": "1", "MESSAGE": text, "_PID": text}),
            *printed(form, lambda output: print_fields(output, recent)),
        ]

    for line, harmless in zip(lines_with(HOSTILE), lines_with("a"), strict=True):
        assert line.replace("\t", "", harmless.count("\t")).isprintable()
        assert form != "csv" or ',"=' not in f",{line}"


def test_fields_in_each_format() -> None:
    event = {"a": {"b": [1, "x,y"]}, "created": "2023-07-10T12:00:00Z", "@author": "forged"}
    names = ["a.b", "gone", "@author"]
    assert listed("pipe", event, [*names, "@event_time"]) == ["1,x\\x2cy\t-\tshop\t2023-07-10T12:00:00.000Z"]
    assert listed("csv", event, names) == ['"a.b","gone","\'@author"', '"1, x,y",,"shop"']
    assert listed("csv", event, ["gone"]) == ['"gone"', '""']
    assert listed("json", event, names) == ['{"offset":7,"fields":{"a.b":["1","x,y"],"gone":[],"@author":["shop"]}}']
    assert listed("terminal", event, names) == ["OFFSET  a.b     gone    @author", "     7  1, x,y  (none)  shop"]


def test_a_journal_entry_is_short_only_on_a_terminal() -> None:
    entry = {"__REALTIME_TIMESTAMP": "1", "MESSAGE": "Accepted", "_HOSTNAME": "web", "_COMM": "sshd", "_PID": "9"}
    assert listed("terminal", entry) == ["     7  1970-01-01 00:00:00.000  shop  web sshd[9]: Accepted"]
    assert json.dumps(entry) in listed("terminal", entry, full=True)[0]
    assert json.dumps(entry) in listed("pipe", entry)[0]
    assert '{"MESSAGE": "a"}' in listed("terminal", {"MESSAGE": "a"})[0]
    assert "[7, 97, 110, 110, 97]" in listed("terminal", {**entry, "MESSAGE": list(b"\aanna")})[0]


def test_a_table_says_if_its_values_could_mislead(capsys: pytest.CaptureFixture[str]) -> None:
    listed("pipe", {"created": "2023-07-10"}, ["@event_time"])
    listed("pipe", {"a": 1}, ["a"])
    assert capsys.readouterr().err == ""
    listed("pipe", {"a": 1}, ["@event_time"])
    assert "@event_time shows the arrival time" in capsys.readouterr().err
    listed("pipe", [{"a": 1}], ["a"])
    assert "unparsed" in capsys.readouterr().err


@pytest.mark.extended
def test_the_commands_do_not_load_the_parser() -> None:
    program = (
        "import sys; from replicad.cli import consume, count, fields; assert 'replicad.query.text' not in sys.modules;"
        "import replicad.query.event; assert 'lark' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_column_can_be_an_object_or_the_offset() -> None:
    event = {"a": {"b": {"c": "ü"}, "d": [1, 2]}, "ab": 1, "@offset": 9, "@author": {"x": 1}}
    assert listed("pipe", event, ["@offset", "@author", "a"]) == ['7\tshop\t{"b.c":"ü","d":["1","2"]}']
    assert listed("csv", event, ["a.b"])[1] == '"{""c"":""ü""}"'


@pytest.mark.parametrize("option", ["clock", "order"])
def test_records_are_shown_at_the_time_of_their_event(option: str, capsys: pytest.CaptureFixture[str]) -> None:
    def shown(form: str, event: object) -> list[str]:
        return listed(form, event, full=False, timezone="Europe/Berlin", **{option: "event"})

    event = {"created": 1688990400}
    local = "2023-07-10T14:00:00.000+02:00"
    arrival = "1970-01-01T00:00:00.000Z"
    assert local.replace("T", " ") in shown("terminal", event)[0]
    assert shown("pipe", event)[0].split("\t")[1] == local
    for content, expected in ((event, local), ({}, None)):
        [row] = csv.DictReader(shown("csv", content))
        assert list(row) == ["offset", "time", "id", "author", "headers", "payload", "event_time"]
        assert (row["time"], row["event_time"]) == (arrival, expected or "")
        fields = json.loads(shown("json", content)[0])
        assert (fields["time"], fields["event_time"]) == (arrival, expected)
    assert not capsys.readouterr().err
    shown("terminal", {})
    assert "show their arrival" in capsys.readouterr().err


def test_arrival_times_are_shown_in_the_zone() -> None:
    local = "1970-01-01T05:30:00.000+05:30"
    assert listed("pipe", {}, timezone="+05:30")[0].split("\t")[1] == local
    assert listed("pipe", {}, ["@time"], timezone="+05:30") == [local]
    assert json.loads(listed("json", {}, timezone="+05:30")[0])["local_time"] == local
    assert listed("csv", {})[0] == "offset,time,id,author,headers,payload"


@pytest.mark.parametrize("name", ["list", "tail", "count", "fields", "verify-period"])
def test_the_zone_applies_to_the_range_wherever_it_is_given(name: str) -> None:
    command = cli.get_command(click.Context(cli), name)
    assert command
    options = command.make_context(name, ["--since", "2025-03-14", "--timezone", "Europe/Berlin"]).params
    assert options["since"] == datetime(2025, 3, 13, 23, tzinfo=UTC)
