"""Tests of the decisions that `replicad-cli import` makes before it posts anything."""

from __future__ import annotations

import gzip
import json
import shlex
import tarfile
import time
import tracemalloc
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest
from multidict import MultiDict

from replicad.errors import ExitCode
from replicad.importer.files import LocalFile
from replicad.importer.job import OLDER_FILES, Job
from replicad.importer.locations import Excludes, LocalPaths
from replicad.importer.options import Options
from replicad.importer.rotation import name_of
from replicad.importer.spelling import order_options
from replicad.importer.survey import Survey
from replicad.importer.tables import Table, TableReader
from tests.support.commandline import CommandLine, CommandResult
from tests.support.log_files import NOW, TIME, TRAIL, ssh, write

EVENTS = [{"time": TIME, "user": "mira"}] * 2
LOG_EVENTS = [{"id": "1", "timestamp": 1741944600000, "message": "hello"}] * 2


def preview(directory: Path, *options: str) -> CommandResult:
    return CommandLine({}).run("import", "--dry-run", "--output=json", *options, str(directory))


def by_name(directory: Path, *options: str) -> dict[str, dict[str, Any]]:
    result = preview(directory, *options)
    assert result.code == 0, result.err
    return {Path(file["path"]).name: file for file in result.objects}


def checked(path: Path, options: Options) -> Survey:
    survey = Survey(LocalFile(path, path.stat()), options, now_s=2e9)
    survey.check(lambda _: None)
    return survey


def notes_of(result: CommandResult) -> dict[str, str]:
    notes = [json.loads(line) for line in result.err.splitlines()]
    return {Path(note["path"]).name: note["note"] for note in notes if "path" in note}


def test_wrappers_are_split_and_events_are_not(tmp_path: Path) -> None:
    wrappers = {
        "azure": {"records": EVENTS},
        "graph": {"@odata.context": "x", "value": EVENTS, "@odata.nextLink": "y"},
        "google": {"kind": "admin#reports#activities", "items": [{"id": {"time": TIME}, "events": [{}]}] * 2},
        "subscription": {"messageType": "DATA_MESSAGE", "logGroup": "g", "logStream": "s", "logEvents": LOG_EVENTS},
        "filter-log-events": {"events": LOG_EVENTS, "searchedLogStreams": []},
        "pages": json.dumps({"Records": TRAIL[:1]}, indent=2) * 2,
        "orders": json.dumps({"time": TIME, "items": EVENTS}) + "\n" + json.dumps({"time": TIME, "items": []}),
    }
    for name, content in wrappers.items():
        write(tmp_path / name, content)
    write(tmp_path / "empty", {"Records": []})
    write(tmp_path / "digest", {"awsAccountId": "1", "digestStartTime": TIME, "digestS3Object": "k", "logFiles": []})
    files = by_name(tmp_path)
    assert files.pop("empty")["entries"] == 0
    assert {name: (file["entries"], file["first_date"], file["undated"]) for name, file in files.items()} == (
        dict.fromkeys(wrappers, (2, "2025-03-14", 0))
    )
    assert files["orders"]["format"] is None


@pytest.mark.parametrize(
    ("name", "content", "remedy"),
    [
        ("unknown.json", {"total": 2, "data": EVENTS}, "--each /data"),
        ("nested.json", {"result": {"the rows": EVENTS}}, "--each '/result/the rows'"),
        ("dated.json", {"timestamp": TIME, "items": EVENTS}, "--each /items"),
        ("pages.json", f"{json.dumps({'timestamp': TIME, 'data': EVENTS[:1]})}\n" * 2, "--each /data"),
        ("shop.jsonl", f'{{"id": 1741944600, "a/b": {{"created": "{TIME}"}}}}\n' * 2, "--time-field='/a~1b/created'"),
        ("german.csv", f"Zeit (MEZ),User\n{TIME},mira\n{TIME},bo\n", "--time-field='Zeit (MEZ)'"),
        ("two.csv", "Tag;Uhr\n14.03.2025;09:30\n15.03.2025;09:30\n", "--time-field=Tag --time-field=Uhr"),
        ("rivals.csv", "time,timestamp\n" + f"{TIME},2019-05-01T00:00:00Z\n" * 2, "--time-field=time"),
        ("order.csv", "time,user\n03/04/2025 09:30,mira\n05/04/2025 09:30,bo\n", "--time-format=dmy"),
        ("order.log", "03/04/2025 09:30:00 a\n05/04/2025 09:30:00 b\n", "--time-format=mdy"),
        ("inside.log", "INFO 2025-03-14 09:30:00 a\n" * 2, "--time-format=ymd"),
        ("digits.log", "250314 093000 148 INFO a\n" * 2, "--time-format='%y%m%d %H%M%S'"),
        ("windows.csv", f"time,user\n{TIME},Möller\n{TIME},Müller\n".encode("cp1252"), "--encoding=cp1252"),
        ("windows.jsonl", f'{{"time": "{TIME}", "user": "Möller"}}\n'.encode("cp1252") * 2, "--encoding=cp1252"),
        ("hidden.csv", f'time,u,m\n{TIME},a,"x\n{TIME},b,y\n{TIME},c,z"\n{TIME},d,w\n', "--format csv"),
        ("mysql.log", f"{TIME} a\n250321 10:00:00 b\n", "--time-format=ymd"),
        ("duration.jsonl", f'{{"time": 1234567890, "date": "{TIME}"}}\n' * 2, "--time-field=date"),
        ("duration-day.jsonl", '{"time": 1234567890, "date": "2025-03-14"}\n' * 2, "--time-field=date"),
        ("half.csv", "time,part\n" + "2025-03-14 09:30:00,PM\n" * 2, "--time-field=time --time-field=part"),
        ("no-header.csv", f"{TIME},mira\n{TIME},bo\n", "--format lines"),
        ("bad-quote.csv", f'time,user\n{TIME},"mira"x\n', "--format lines"),
        ("notes.txt", "one\ntwo\n", "--allow-undated"),
    ],
)
def test_skipped_file_has_a_remedy_that_works(tmp_path: Path, name: str, content: object, remedy: str) -> None:
    write(tmp_path / name, content)
    result = preview(tmp_path)
    assert (result.code, result.out) == (ExitCode.STORAGE, "")
    assert remedy in notes_of(result)[name]
    assert by_name(tmp_path, *shlex.split(remedy))[name]["entries"] == 2


def test_remedies_for_other_files(tmp_path: Path) -> None:
    write(tmp_path / "huge.json", {"data": [{"time": TIME, "text": "x" * 10_000}] * 2000})
    write(tmp_path / "pages.json", [{"value": EVENTS}] * 2)
    write(tmp_path / "postgresql.log", "2025-03-14 10:30:00.123 CET [7] LOG:  checkpoint\n")
    write(tmp_path / "short.csv", f"time,user,action\n{TIME},mira,login\n\n{TIME},login\n")
    write(tmp_path / "half.csv", f"time,user\n{TIME},mira\n2025-03-14 25:30,bo\n")
    write(tmp_path / "iis.log", "#Fields: date time c-ip\n2025-03-14 09:30:00\n")
    write(tmp_path / "late.log", "no time\n" * 1000 + ssh(TIME))
    write(tmp_path / "quote.csv", f'time,note\n{TIME},ok\n{TIME},"oops\n{TIME},ok\n', NOW)
    write(tmp_path / "quote.tsv", f'time\tnote\n{TIME}\t"x\n{TIME}\thidden\n{TIME}\ty"\n')
    write(tmp_path / "leap-20250301", ssh("Feb 28 09:00:00", "Feb 29 09:00:00", "Mar  1 09:00:00"))
    with tarfile.open(tmp_path / "logs.tgz", "w:gz") as archive:
        archive.add(tmp_path / "late.log")
    write(tmp_path / "excel.csv", "time,user\n45730.39583,mira\n")
    write(tmp_path / "wide.csv", f"time,user\n{TIME},Doe, Mira\n")
    write(tmp_path / "above.csv", f"{TIME},z\ntime,user,action\n{TIME},mira,login\n")
    write(tmp_path / "address.csv", "srcaddr,mac\n10.11.12.5,00:11:22:33:44:55\n")
    write(tmp_path / "parts.csv", "Month,Date,Time,User\nJun,14,15:16:01,mira\n")
    notes = notes_of(preview(tmp_path))
    assert "add a name to the header" in notes["wide.csv"]
    assert "line 1 is above the header" in notes["above.csv"]
    assert "is the time" not in notes["address.csv"]
    assert "--time-field=Month --time-field=Date --time-field=Time" in notes["parts.csv"]
    assert "'45730.39583', like a spreadsheet's day number" in notes["excel.csv"]
    assert "row in line 3" in notes["quote.csv"]
    assert "row in line 2" in notes["quote.tsv"]
    assert "February 29" in notes["leap-20250301"]
    assert "extract it" in notes["logs.tgz"]
    assert "--each /data" in notes["huge.json"]
    assert "jq" in notes["pages.json"]
    assert "--timezone" in notes["postgresql.log"]
    assert "line 4 has 2 cells" in notes["short.csv"]
    assert "line 3: cannot read the time '2025-03-14 25:30'" in notes["half.csv"]
    assert "line 2 has 2 cells" in notes["iis.log"]
    assert "first 1,000 entries" in notes["late.log"]
    assert "--each /value" in notes_of(preview(tmp_path, "--allow-undated"))["pages.json"]


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.csv", f'time,note\n{TIME},"Zoë, ""b""\nc"\n'),
        ("a.csv", f'\ufeff"time","note"\r\n\r\n"{TIME}","Zoë, ""b""\nc"\r\n"time","note"\r\n,\r\n'),
        ("a.csv", f'sep=;\r\ntime; note\r{TIME};"Zoë, ""b""\nc"\r'),
        ("a.CSV.gz", f'#TYPE System.Object\r\ntime,note\r\n{TIME},"Zoë, ""b""\nc"'.encode("utf-16")),
        ("a.csv", f'Audit report,\n# from {TIME}\n\ntime,note\n \n{TIME},"Zoë, ""b""\nc",,\n# end\n'),
        ("a.csv", f'time,empty,note\n{TIME}, ,"Zoë, ""b""\nc"\n'),
        ("export.txt", f'time\tnote\n{TIME}\t"Zoë, ""b""\nc"\n'),
    ],
)
def test_row_becomes_an_object(tmp_path: Path, name: str, content: object) -> None:
    write(tmp_path / name, content)
    [entry] = by_name(tmp_path)[name]["sample"]
    assert json.loads(entry["text"]) == {"time": TIME, "note": 'Zoë, "b"\nc'}


def test_no_cell_is_lost(tmp_path: Path) -> None:
    write(tmp_path / "a.csv", f'time,a,a,,AuditData\n{TIME},1,2,3,"{{""cut"\n')
    write(tmp_path / "b.csv", f"time,user,target\n{TIME},mira,db\ntime,target,user\n{TIME},db,jonas\n")
    rows = [json.loads(entry["text"]) for file in by_name(tmp_path).values() for entry in file["sample"]]
    assert rows == [
        {"time": TIME, "a": "1", "a_3": "2", "column_4": "3", "AuditData": '{"cut'},
        {"time": TIME, "user": "mira", "target": "db"},
        {"time": TIME, "user": "jonas", "target": "db"},
    ]


def test_event_viewer_message_has_no_name_in_the_header(tmp_path: Path) -> None:
    header = "\ufeffLevel,Date and Time,Source,Event ID,Task Category\r\n"
    row = "Information,3/14/2025 9:30:00 PM,Security,4624,Logon"
    write(tmp_path / "a.csv", f'{header}{row},"Logged on.\n\nSubject: x"\r\n{header}{row}\r\n')
    sample = by_name(tmp_path)["a.csv"]["sample"]
    assert [json.loads(entry["text"]).get("Message") for entry in sample] == ["Logged on.\n\nSubject: x", None]
    assert sample[0]["event_time"][:16] == EVENING


def test_live_table_keeps_a_misfit_as_text() -> None:
    reader = TableReader(Table(",", 0, is_certain=False), may_grow=True, keeps_misfits=True)
    entries = reader.entries(["a,b\n1\r\n1,2,3\n4,5\n6"])
    assert [entry.payload for entry in entries] == [b"1", b"1,2,3", b'{"a":"4","b":"5"}']


EVENING = "2025-03-14T21:30"
BERLIN = ["--timezone=Europe/Berlin"]


@pytest.mark.parametrize(
    ("content", "options"),
    [
        *(
            (f'timestamp,user\n"{spelling}",mira\n', [])
            for spelling in (
                "3/14/2025 9:30:00 PM",
                "3/14/25 21:30",
                "14.03.2025 21:30",
                "14/03/2025 22:30:00 +0100",
                "14-Mar-25 09:30:00.123 PM",
                "March 14, 2025 at 9:30 pm",
                "Fri Mar 14 2025 22:30:00 GMT+0100",
                "2025-03-14 22:30 (UTC+01:00)",
                "2025-3-14 22:30 Europe/Berlin",
            )
        ),
        ("timestamp,user\n14.03.2025 22:30 CET,mira\n", BERLIN),
        ("Date (UTC),user\n2025-03-14 21:30:00,mira\n", BERLIN),
        ("time,timezone,user\n2025-03-14 22:30:00,Europe/Berlin,mira\n", []),
        ("time,tz,user\n2025-03-15 06:30:00,UTC+9,mira\n", []),
        ("Date (UTC+09:00),user\n2025-03-15 06:30:00,mira\n", BERLIN),
        ("Date,Time,AM/PM,user\n2025-03-14,09:30:00,PM,mira\n", []),
        ("time,AM/PM,user\n3/14/2025 21:30:00,PM,mira\n", []),
        ("date,time,user\n14/03/2025,9:30:00 p. m.,mira\n", []),
        ("date,time,user\n2025-03-14,21:30:00,mira\n", []),
        ("timestamp,time,user\n2025-03-14,9:30 PM,mira\n", []),
        (f"event_time,user,created_at\n{EVENING}Z,mira,2019-05-01T00:00:00Z\n", []),
        ("time,user\n20250314213000,mira\n", []),
        ("at,user\n073/25 21h30,mira\n", ["--time-field=at", "--time-format=%j/%y %Hh%M"]),
        ("".join(f"field_{number:04}," for number in range(2100)) + f"time\nx{',' * 2100}{EVENING}Z\n", []),
    ],
    ids=lambda value: str(value)[-60:],
)
def test_time_column_is_read_whole(tmp_path: Path, content: str, options: list[str]) -> None:
    write(tmp_path / "a.csv", content)
    [entry] = by_name(tmp_path, *options)["a.csv"]["sample"]
    assert entry["event_time"][:16] == EVENING


@pytest.mark.parametrize(
    "value", ["14.03.2025 22:30 CST", "March 2025 21:30", "14 March 21:30", "13/13/2025 21:30", "3/14/2025 21:30 or so"]
)
def test_time_that_cannot_be_read_whole_is_quoted(tmp_path: Path, value: str) -> None:
    write(tmp_path / "a.csv", f"time,user\n{TIME},mira\n{value},bo\n")
    result = preview(tmp_path)
    assert (result.code, value in notes_of(result)["a.csv"]) == (ExitCode.STORAGE, True)
    assert by_name(tmp_path, "--allow-undated")["a.csv"]["undated"] == 1


@pytest.mark.parametrize(
    ("content", "options", "times"),
    [
        ("04/03/2025 09:30:00 a\n14/03/2025 09:30:00 b\n", [], ["2025-03-04T09:30", "2025-03-14T09:30"]),
        (f"{TIME} a\r{EVENING}:00Z b\r", [], [TIME[:16], EVENING]),
        (f"{EVENING}:00Z failed\njava.lang.Error\n\tat main\n", [], [EVENING] * 3),
        ("Mar 14 21:30:00 web-1 app[7]: failed\n\tat main\n", ["--year=2025"], [EVENING] * 2),
        (
            "[12.31 09:30] a\n[01.01 09:30] b\n",
            ["--time-format=%m.%d %H:%M", "--year=2024"],
            ["2024-12-31T09:30", "2025-01-01T09:30"],
        ),
        ("3/14/2025 9:30:00\u202fPM a\n[3/14/25, 9:30:00\u202fPM] b\n", [], [EVENING] * 2),
        ("14/03/2025 9:30:00 p. m. a\n14/3/2025 9:30:00 μμ b\n2025/03/14 9:30:00 下午 c\n", [], [EVENING] * 3),
        ("2025-03-14 9:30:00 p. m. a\n2025-03-14T16:30:00\u221205:00 b\n", [], [EVENING] * 2),
        ("2025-03-14 09:30:00 下午的任务\n14/3/2025 09:30:00 μμε\n14/3/2025 09:30:00 (main) x\n", [], [TIME[:16]] * 3),
        (f"250314 21:30:00 a\n{TIME} b\n20250314T213000Z c\n", [], [EVENING, TIME[:16], EVENING]),
        (f"{EVENING}:00Z a\n10.0.0.1:22 b\n123456 c\n", [], [EVENING] * 3),
        ("- 1741987800 node-7 a\n", ["--time-format=%s"], [EVENING]),
        ('{"time": "03/04/2025 9:30:00 PM", "category": "a", "operationName": "b"}', BERLIN, ["2025-03-04T21:30"]),
    ],
)
def test_entries_are_dated(tmp_path: Path, content: str, options: list[str], times: list[str]) -> None:
    write(tmp_path / "a.log", content)
    assert [entry["event_time"][:16] for entry in by_name(tmp_path, *options)["a.log"]["sample"]] == times


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.csv", "Date,Time,Time Zone\n03/14/2025,14:30:00,PDT\n"),
        ("a.csv", "timestamp,timezone\n2025-03-14 14:30:00,Pacific Standard Time\n"),
        ("a.csv", "timestamp,timezone\n2025-03-14 14:30:00,America/Los Angeles\n"),
        ("a.csv", "Time (PST),user\n2025-03-14 14:30:00,mira\n"),
        ("a.log", "2025-03-14 14:30:00 (PDT) a\n"),
        ("a.log", "[2025-03-14 14:30:00 Pacific Daylight Time] a\n"),
        ("a.log", "3/14/2025 2:30:00 PM [PDT] a\n"),
    ],
)
def test_ambiguous_zone_requires_timezone(tmp_path: Path, name: str, content: str) -> None:
    write(tmp_path / name, content)
    result = preview(tmp_path)
    assert (result.code, "--timezone" in notes_of(result)[name]) == (ExitCode.STORAGE, True)
    [entry] = by_name(tmp_path, "--timezone=America/Los_Angeles")[name]["sample"]
    assert entry["event_time"][:16] == EVENING


@pytest.mark.parametrize(
    ("start", "pattern"),
    [
        ("20250314-21:30:5:119", "%Y%m%d-%H:%M:%S:%f"),
        ("250314 213000", "%y%m%d %H%M%S"),
        ("2025年3月14日 21:30:00", "%Y年%m月%d日 %H:%M:%S"),
        ("2025-03-14-21.30.00", "%Y-%m-%d-%H.%M.%S"),
    ],
)
def test_unknown_spelling_is_not_a_continuation(tmp_path: Path, start: str, pattern: str) -> None:
    write(tmp_path / "a.log", f"{TIME} a\n{start} b\n")
    assert f"cannot read the time '{start}'" in notes_of(preview(tmp_path))["a.log"]
    assert by_name(tmp_path, "--allow-undated")["a.log"]["undated"] == 1
    assert by_name(tmp_path, f"--time-format={pattern}")["a.log"]["sample"][1]["event_time"][:16] == EVENING


@pytest.mark.parametrize(
    ("text", "order"),
    [("3/14/2025 9:30", "mdy"), ("Nov 9 12:01:01", "mdy"), ("9 Nov 2025 12:01", "dmy"), ("2025-03-04 09:30", "ymd")],
)
def test_only_a_possible_order_is_suggested(text: str, order: str) -> None:
    assert order_options(text) == f"--time-format={order}"


def test_logs_that_declare_their_columns(tmp_path: Path) -> None:
    iis = (
        "#Software: IIS\r\n#Fields: date time c-ip cs(User-Agent)\r\n2025-03-14 21:30:00 192.0.2.7 curl/8\r\n"
        "#Fields: date time cs-username c-ip\r\n2025-03-14 21:30:01 - 192.0.2.8\r\n"
    )
    write(tmp_path / "u_ex250314.log", iis)
    write(
        tmp_path / "cloudfront.gz", "#Version: 1.0\n#Fields: date time c-ip x\n2025-03-14\t21:30:00\t192.0.2.7\ta b\n"
    )
    write(tmp_path / "vpc.log.gz", "version srcaddr dstport start end\n2 192.0.2.7 - 1741987800 1741987860\n")
    samples = {name: file["sample"] for name, file in by_name(tmp_path, *BERLIN).items()}
    assert {entry["event_time"][:16] for sample in samples.values() for entry in sample} == {EVENING}
    day = {"date": "2025-03-14", "time": "21:30:00", "c-ip": "192.0.2.7"}
    assert {name: [json.loads(entry["text"]) for entry in sample] for name, sample in samples.items()} == {
        "u_ex250314.log": [day | {"cs-User-Agent": "curl/8"}, day | {"time": "21:30:01", "c-ip": "192.0.2.8"}],
        "cloudfront.gz": [day | {"x": "a b"}],
        "vpc.log.gz": [{"version": "2", "srcaddr": "192.0.2.7", "start": "1741987800", "end": "1741987860"}],
    }


def test_stray_byte_in_a_text_log_is_reported(tmp_path: Path) -> None:
    write(tmp_path / "a.log", f"{TIME} rené\n".encode("cp1252"))
    result = preview(tmp_path)
    assert (result.code, "--encoding" in notes_of(result)["a.log"]) == (0, True)


def test_file_beyond_a_limit_does_not_block_the_others(tmp_path: Path) -> None:
    write(tmp_path / "columns.csv.gz", f"time,user\n{TIME},bo\n{TIME},anna{',' * 3_000_000}\n")
    write(tmp_path / "names.csv.gz", f"time,{'n' * 200_000}\n" + f"{TIME},\n" * 2000)
    write(tmp_path / "bomb.log.gz", gzip.compress(f"{TIME} {'x' * 1_000_000}\n".encode() * 70))
    with (tmp_path / "lastlog").open("wb") as file:
        file.seek(292 * 1_234_500_001)
        file.write(b"\x10\x3a\x41\x6bpts/0".ljust(292, b"\0"))
    write(tmp_path / "copytruncate.log.gz", bytes(1 << 20) + ssh(TIME).encode())
    result = preview(tmp_path, "--finished")
    assert notes_of(result).keys() == {"columns.csv.gz", "names.csv.gz", "bomb.log.gz", "lastlog"}
    assert [file["entries"] for file in result.objects] == [1]


def test_preview_counts_every_entry_and_parses_large_ones(tmp_path: Path) -> None:
    write(tmp_path / "a.log", ssh(TIME, TIME) + "  at main()\n" + '{"cut": \n' + ssh("2025-04-01T00:00:00Z"))
    write(tmp_path / "big.json", {"time": TIME, "user": "mira", "policy": "x" * 70_000})
    files = by_name(tmp_path)
    counts = [files["a.log"][key] for key in ("entries", "undated", "unparsed", "first_date", "last_date")]
    assert counts == [5, 1, 1, "2025-03-14", "2025-04-01"]
    assert files["big.json"]["sample"][0]["fields"]["user"] == ["mira"]


def test_import_counts_like_the_preview_without_parsing_every_entry(tmp_path: Path) -> None:
    lines = [
        *ssh("Dec 31 23:10:00", "Dec 31 23:11:00", "Jan  1 00:00:00", "Jan  1 00:00:01").splitlines(),
        "a message that quotes Jan  1 00:00:02",
        *(json.dumps({name: TIME}) for name in ("time", "time", "expires", "time")),
        *(json.dumps({"expires": TIME, "ts": number}) for number in (1_600_000_000, 1_700_000_000, 7)),
        "2025-03-14 09:30:00 UTC started",
        "2025-03-14 09:30:00 CET started",
    ]
    write(tmp_path / "a.log", "\n".join(lines))
    results = []
    for counts_unparsed in (True, False):
        options = Options(MultiDict(), allows_undated=True, counts_unparsed=counts_unparsed)
        times = checked(tmp_path / "a.log", options).times
        results.append((times.undated, times.dates(), times.yearless.days))
    assert results[0] == results[1]
    assert results[0][0] == 3


@pytest.mark.parametrize("name", ["auth.log", "audit.csv"])
def test_memory_does_not_grow_with_the_file(tmp_path: Path, name: str) -> None:
    path = tmp_path / name
    peaks = []
    for lines in (2_000, 20_000):
        write(path, "time,text\n" + f"{TIME},{'x' * 500}\n" * lines)
        tracemalloc.start()
        survey = checked(path, Options(MultiDict()))
        assert sum(len(entry.payload) for entry, _ in survey.labeled_entries()) > 500 * lines
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    assert peaks[1] < 1.5 * peaks[0]


def years_of(directory: Path, *options: str) -> dict[str, tuple[str, str]]:
    return {name: (file["first_date"], file["year_from"]) for name, file in by_name(directory, *options).items()}


def test_year_comes_from_the_name_before_the_modification_time(tmp_path: Path) -> None:
    write(tmp_path / "messages-20050728.gz", ssh("Jun 14 15:16:01", "Jul 27 14:42:00"), NOW)
    write(tmp_path / "secure-20240101", ssh("Dec 25 00:00:00", "Dec 31 23:00:00"), NOW)
    write(tmp_path / "yearly-20240101", ssh(*(f"{month}  3 00:00:00" for month in ("Jan", "May", "Sep", "Dec"))), NOW)
    write(tmp_path / "year-2024-01-01.log", ssh(*(f"{month}  3 00:00:00" for month in ("Jan", "Jun", "Dec"))), NOW)
    write(tmp_path / "week-2024-12-30.log", ssh("Dec 30 00:00:00", "Jan  5 23:00:00"), NOW)
    write(tmp_path / "month.2023-02.log", ssh("Feb  1 00:00:00", "Feb 28 23:00:00"), NOW)
    write(tmp_path / "leap.log", ssh("Feb 29 00:00:00"), "2021-03-01")
    assert years_of(tmp_path) == {
        "messages-20050728.gz": ("2005-06-14", "name"),
        "secure-20240101": ("2023-12-25", "name"),
        "yearly-20240101": ("2023-01-03", "name"),
        "year-2024-01-01.log": ("2024-01-03", "name"),
        "week-2024-12-30.log": ("2024-12-30", "name"),
        "month.2023-02.log": ("2023-02-01", "name"),
        "leap.log": ("2020-02-29", "modified"),
    }


def test_copied_files_are_dated_backward_from_the_newest(tmp_path: Path) -> None:
    days = [datetime.now(UTC) - timedelta(days=1 + 100 * number) for number in range(8)]
    for number, day in enumerate(days):
        write(tmp_path / f"auth.log.{number}".removesuffix(".0"), ssh(f"{day:%b %e %T}"), NOW)
    assert sorted(years_of(tmp_path).values(), reverse=True) == [
        (f"{day:%F}", "assumed" if number < 4 else "modified") for number, day in enumerate(days)
    ]


def test_stated_year_continues_across_files(tmp_path: Path) -> None:
    for number, month in enumerate(("Jan", "Jun", "Dec"), start=1):
        write(tmp_path / f"secure-2020{[1, 6, 12][number - 1]:02}28", ssh(f"{month}  2 09:30:00"), NOW)
    write(tmp_path / "secure", ssh("Jan  2 09:30:00"), NOW)
    dates = sorted(date for date, _ in years_of(tmp_path, "--year=2024").values())
    assert dates == ["2024-01-02", "2024-06-02", "2024-12-02", "2025-01-02"]

    write(tmp_path / "other.log", ssh("Dec 28 09:30:00"), NOW)
    assert preview(tmp_path, "--year=2024").code == ExitCode.USAGE
    assert preview(tmp_path / "secure", "--year=2999").code == ExitCode.USAGE


@pytest.mark.parametrize(
    ("name", "log"),
    [
        ("auth.log.2.gz", "auth.log"),
        ("messages.1", "messages"),
        ("secure-20250314.xz", "secure"),
        ("syslog-1741944600", "syslog"),
        ("app.log.2025-03-14", "app.log"),
        ("app-2025-03-14-1.log.gz", "app.log"),
        ("audit-2025-03-14T09-30-00.123.log", "audit.log"),
        ("0.log.20250314-093000.gz", "0.log"),
        ("sibling.1", "sibling"),
        ("node.1", "node.1"),
        ("node.1.log", "node.1.log"),
        ("10.0.0.1", "10.0.0.1"),
        ("app.log.8080", "app.log.8080"),
    ],
)
def test_rotation_suffix_is_removed_from_the_name(tmp_path: Path, name: str, log: str) -> None:
    (tmp_path / "sibling").touch()
    assert name_of(tmp_path / name).log == tmp_path / log


def test_history_of_a_log_is_not_reopened(tmp_path: Path) -> None:
    for number in range(1, 30):
        write(tmp_path / f"app.log.{number}.gz", ssh(f"2025-02-{29 - number:02}T09:00:00Z"))
    write(tmp_path / "app.log", ssh(TIME), NOW)
    observer = Mock(progress=lambda _, files: [Mock()] * len(files))
    job = Job(LocalPaths([tmp_path], None, Excludes([]), observer), Options(MultiDict()), observer, None)
    with patch.object(LocalFile, "content", autospec=True, side_effect=LocalFile.content) as content:
        job.run_once(since_ns=time.time_ns() - 3600 * 10**9)
    assert len({call.args[0] for call in content.call_args_list}) == 1 + OLDER_FILES
