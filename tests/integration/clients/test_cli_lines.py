"""Tests for `replicad-cli post --lines` against real nodes: throughput, latency and progress reporting."""

from __future__ import annotations

import base64
import json
import re
import signal
import subprocess
from pathlib import Path

import pytest

from replicad.client.lines.ids import LineIds, TextIds
from replicad.dev import DevCluster
from tests.support.commandline import PROGRAM, CommandLine, read_lines
from tests.support.waiting import PATIENCE_S, eventually_true

MIB = 1 << 20
FIRST_ID = "01a207f3-5112-77b6-880f-00000000{:04x}"


@pytest.fixture
def cli(cluster: DevCluster) -> CommandLine:
    return CommandLine.of(cluster)


def payloads(cli: CommandLine, *, since: int = 0) -> list[bytes]:
    return [base64.b64decode(record["payload"]) for record in cli.objects("list", "--from", str(since))]


def size(cli: CommandLine) -> int:
    return int(cli.objects("status")[0]["commit_size"])


@pytest.mark.parametrize("headers", [[], ["--header", "source=test"]])
@pytest.mark.slow
def test_20_000_lines_are_20_000_messages_in_their_order(cli: CommandLine, headers: list[str]) -> None:
    lines = [b"line %d" % number for number in range(20_000)]
    start = size(cli)
    out = cli.succeeds("post", "--lines", *headers, stdin=b"\n".join(lines) + b"\n").out
    assert re.fullmatch(rf"posted 20000 lines  offsets {start} to {start + 19_999}  \d+ lines/s\n", out)
    assert payloads(cli, since=start) == lines
    last = cli.objects("list", "--from", str(start + 19_999))[0]
    assert last["headers"] == ({"source": "test"} if headers else {})


def test_json_has_an_object_for_each_line(cli: CommandLine, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"x\n" * 20_000)
    with (tmp_path / "file").open("rb") as file:
        done = subprocess.run(
            [*PROGRAM, "--output", "json", "post", "--lines"], stdin=file, capture_output=True, env=cli.env, check=True
        )
    results = [json.loads(line) for line in done.stdout.splitlines()]
    assert len(results) == 20_000
    assert done.stderr == b""
    assert {result["duplicate"] for result in results} == {False}
    assert len({result["id"] for result in results}) == 20_000
    offsets = [result["offset"] for result in results]
    assert offsets == list(range(offsets[0], offsets[0] + 20_000))


def test_empty_lines_and_an_unterminated_last_line_are_posted(cli: CommandLine) -> None:
    start = size(cli)
    cli.succeeds("post", "--lines", stdin=b"a\n\n\r\nlast")
    assert payloads(cli, since=start) == [b"a", b"", b"\r", b"last"]


def test_empty_input_is_not_an_error(cli: CommandLine) -> None:
    assert cli.succeeds("post", "--lines", stdin=b"").out == "posted 0 lines\n"


def test_a_line_is_posted_without_waiting_for_the_end_of_input(cli: CommandLine) -> None:
    with cli.started("post", "--lines", "--output", "json") as process:
        assert process.stdin
        for number in range(3):
            process.stdin.write(b"line %d\n" % number)
            process.stdin.flush()
            [line] = read_lines(process.stdout, 1)
            assert payloads(cli, since=json.loads(line)["offset"]) == [b"line %d" % number]
        process.stdin.close()
        assert process.wait(PATIENCE_S) == 0


def test_a_repeated_run_with_the_same_first_id_adds_nothing(cli: CommandLine) -> None:
    lines = b"".join(b"line %d\n" % number for number in range(5000))
    first_id = FIRST_ID.format(0)
    cli.succeeds("post", "--lines", "--id", first_id, stdin=lines[: len(lines) // 2])
    start = size(cli)
    kept = lines[: len(lines) // 2].count(b"\n")  # the last of the first half was cut
    lines = lines[: len(lines) // 2].rpartition(b"\n")[0] + b"\n"
    out = cli.succeeds("post", "--lines", "--id", first_id, stdin=lines).out
    assert f"posted {kept} lines" in out
    assert f"{kept} duplicates" in out
    assert size(cli) == start


def test_input_that_repeats_lines_after_a_restart_is_posted_once(cli: CommandLine) -> None:
    start = size(cli)
    cli.succeeds("post", "--lines", "--unique", stdin=b"10:00 a\n10:01 b\n")
    out = cli.succeeds("post", "--lines", "--unique", stdin=b"10:01 b\n10:02 c\n").out
    assert "1 duplicates" in out
    assert payloads(cli, since=start) == [b"10:00 a", b"10:01 b", b"10:02 c"]


def test_rejected_line_is_named_and_the_run_can_be_resumed(cli: CommandLine) -> None:
    good = [b"line %d" % number for number in range(1000)]
    bad = [*good[:700], b"x" * (MIB + 1), *good[701:]]
    start = size(cli)
    error = cli.run("post", "--lines", "--output", "json", stdin=b"\n".join(bad))
    assert error.code == 2
    told = error.error
    assert (told["code"], told["name"], told["applied"]) == (413, "TOO_LARGE", "no")
    assert (told["line"], told["lines_confirmed"]) == (701, 700)
    assert "lines 1 to 700 are confirmed" in told["message"]
    assert "message 0" not in told["message"]
    assert told["remedy"] == (
        "split long lines with --line-max SIZE, or raise limits.payload in every node's config (maximum: 64MiB); "
        f"then post the input again from line 701, with --id {told['id']}"
    )
    assert len(error.objects) == 700

    ran = cli.run("post", "--lines", "--line-max", "1MiB", "--id", told["id"], stdin=b"\n".join(bad[700:]))
    assert (ran.code, ran.err) == (0, "note: split 1 line longer than --line-max\n")
    assert sorted(payloads(cli, since=start)) == sorted([*good[:700], b"x" * MIB, b"x", *good[701:]])


def test_other_content_under_a_lines_id_is_a_conflict_of_that_line(cli: CommandLine) -> None:
    first_id = FIRST_ID.format(0xA000)
    cli.succeeds("post", "--lines", "--id", first_id, stdin=b"a\nb\nc\nd\n")
    told = cli.run("post", "--lines", "--id", first_id, "--output", "json", stdin=b"a\nb\nother\nd\n")
    assert told.code == 6
    assert (told.error["name"], told.error["line"], told.error["lines_confirmed"]) == ("ID_CONFLICT", 3, 2)
    assert [each["duplicate"] for each in told.objects] == [True, True]


@pytest.mark.parametrize("options", [[], ["--id", FIRST_ID.format(0xB000)], ["--unique"]], ids=["new", "id", "unique"])
def test_a_line_whose_id_another_writer_took_gets_a_new_id(cli: CommandLine, options: list[str]) -> None:
    with cli.started("post", "--lines", "--output", "json", *options) as process:
        assert process.stdin
        process.stdin.write(b"before the theft\n")
        process.stdin.flush()
        first = json.loads(read_lines(process.stdout, 1)[0])
        ids = TextIds({}) if "--unique" in options else LineIds(first["id"])
        [taken] = ids.of_lines(2, [b"its id is taken"])
        cli.succeeds("post", "--id", taken, "thief")
        out, err = process.communicate(b"its id is taken\nafter the theft\n")
    assert process.returncode == 0
    assert json.loads(out.splitlines()[0])["id"].startswith(f"{taken}.")
    assert f"used by another writer for 1 line, starting with {taken} at offset {first['offset'] + 1}" in err.decode()
    assert sorted(payloads(cli, since=first["offset"] + 1)) == [b"after the theft", b"its id is taken", b"thief"]


@pytest.mark.parametrize("ids", ["--unique", f"--id={FIRST_ID.format(0xE000)}"])
def test_a_rerun_with_different_settings_stores_nothing(cli: CommandLine, ids: str) -> None:
    lines = b"Dec 31 23:30:00 h app: old\nJan  1 00:30:00 h app: new\n"
    grown = lines + b"Jan  1 00:31:00 h app: later\n"
    stated = ("--timezone", "-05:00", "--year", "2020", "--program", "app")
    first, _ = cli.objects("post", "--lines", ids, *stated, stdin=lines)
    assert "--timezone" in cli.fails(6, "post", "--lines", ids, stdin=grown)["remedy"]
    assert cli.run("post", "--lines", "--unique", "--header", "event_year=2021", stdin=grown).code == 2
    rerun = cli.objects("post", "--lines", ids, *stated, stdin=grown)
    assert [posted["duplicate"] for posted in rerun] == [True, True, False]
    query = "@event_time:2021-01-01 @header.event_program:app"
    assert len(cli.objects("list", query, "--from", str(first["offset"]))) == 3


def test_ctrl_c_reports_the_progress_and_how_to_resume(cli: CommandLine) -> None:
    with cli.started("post", "--lines", "--output", "json") as process:
        assert process.stdin
        process.stdin.write(b"one\ntwo\n")
        process.stdin.flush()
        read_lines(process.stdout, 2)
        process.send_signal(signal.SIGINT)
        _, err = process.communicate()
    assert process.returncode == 130
    told = json.loads(err)
    assert (told["name"], told["line"], told["lines_confirmed"]) == ("INTERRUPTED", 3, 2)


@pytest.mark.parametrize("settings", [{"failover": "manual"}], ids=["manual"])
def test_a_silent_master_leaves_the_outcome_unknown(cli: CommandLine, cluster: DevCluster) -> None:
    with cli.started("post", "--lines", "--timeout", "2s", "--output", "json") as process:
        assert process.stdin
        process.stdin.write(b"one\n")
        process.stdin.flush()
        read_lines(process.stdout, 1)
        cluster.send_signal(cluster.master.name, signal.SIGSTOP)
        process.stdin.write(b"two\n")
        process.stdin.flush()
        _, err = process.communicate()
    assert process.returncode == 9
    told = json.loads(err)
    assert (told["name"], told["applied"], told["line"]) == ("OUTCOME_UNKNOWN", "unknown", 2)

    cluster.send_signal(cluster.master.name, signal.SIGCONT)
    cli.succeeds("post", "--lines", "--id", told["first_id"], stdin=b"one\ntwo\n")
    found = eventually_true(
        lambda: [each for each in cli.objects("list") if each["id"] in (told["first_id"], told["id"])],
        what="both lines are in the log",
    )
    assert [each["text"] for each in found] == ["one", "two"]


def test_posting_continues_across_a_restart_of_the_master(cli: CommandLine, cluster: DevCluster) -> None:
    start = size(cli)
    with cli.started("post", "--lines", "--timeout", "30s", "--output", "json") as process:
        assert process.stdin
        process.stdin.write(b"before\n")
        process.stdin.flush()
        read_lines(process.stdout, 1)
        cluster.kill(cluster.master.name)
        process.stdin.write(b"meanwhile\n")
        process.stdin.flush()
        cluster.start(cluster.master.name)
        read_lines(process.stdout, 1)
        process.stdin.close()
        assert process.wait(PATIENCE_S) == 0
    listed = cli.objects("list", "--from", str(start), "--level", "linearizable")
    assert [each["text"] for each in listed if each["author"] == "token"] == ["before", "meanwhile"]


def test_a_first_id_that_cannot_be_incremented_is_a_usage_error(cli: CommandLine) -> None:
    assert "must be a UUID" in cli.fails(2, "post", "--lines", "--id", "order-7", stdin=b"x\n")["message"]
