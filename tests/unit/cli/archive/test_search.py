"""Tests for `replicad-archive list` and `count` on generated files: what they read, verify and report."""

from __future__ import annotations

import json
import re
import shutil
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

pytest.importorskip("pyarrow", reason="requires the `archive` extra")

from replicad.archive import findings, tasks
from replicad.archive.layout import day_of, directory_of
from replicad.archive.orders import store_orders
from replicad.cli.archive import command, options
from replicad.log.checkpoint import origin_of
from replicad.log.erasure import make_order
from replicad.log.keyring import NoKeyring
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.log.position import ADD, COMMIT, Position
from replicad.storage.verify import verify_directory
from replicad.wire.evidence import verify_evidence
from tests.support.archives import (
    ORIGIN,
    WatchedDirectory,
    add_position,
    blank,
    checkpoint_of,
    policy_for,
    rewrite,
    write_file,
)
from tests.support.builders import CLUSTER, LogBuilder, messages
from tests.support.commandline import CommandResult
from tests.support.erasure import KEY, OTHER_KEY

pytestmark = pytest.mark.extended

DAY_MS = 86_400_000
START_MS = 20_000 * DAY_MS
RESTORED = origin_of(CLUSTER, 2, "b" * 16)


def period(first_day: int, last_day: int) -> list[str]:
    return [f"--since={day_of(START_MS + first_day * DAY_MS)}", f"--until={day_of(START_MS + (last_day + 1) * DAY_MS)}"]


MIDDLE = period(3, 5)
NEWEST = [8, 9]  # of the ten files; they are read in order to count the erasure orders


class Days:
    """An archive with a file for each day, which contains a record from anna and then one from bo."""

    def __init__(self, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.root = directory / "archive"
        self.target = WatchedDirectory(self.root)
        self.log = LogBuilder()
        self.origin = ORIGIN
        self.policies = [policy_for()]
        self.files: list[Path] = []
        self.snapshots: list[LogBuilder] = []  # the log after each batch of add_day()
        self.is_paused = False  # the archiver waits for catch_up()
        self._ends: list[int] = []  # of the files that are not written yet
        self._archived = 0
        self._capsys = capsys

    def add_day(self, day: int, *, clock_error_days: int = 0) -> None:
        self.log.time_ms = START_MS + (day + clock_error_days) * DAY_MS
        for user in (b"anna", b"bo"):
            self.post(b'{"user":"%b"}' % user)
            self.snapshots.append(self.log.fork(seed=len(self.snapshots) + 1))
        self.archive(START_MS + day * DAY_MS + 1000)

    def post(self, *payloads: bytes) -> None:
        ids = [f"{self.origin[-16:]}-{self.log.size + index}" for index in range(len(payloads))]
        self.log.add_messages(messages(*ids, payloads=payloads))

    def archive(self, time_ms: int = 0) -> None:
        """Write the next file at this time, or else right after its last record."""
        self._ends.append(self.log.size)
        if not self.is_paused:
            self.catch_up(time_ms or self.log.time_ms)

    def catch_up(self, time_ms: int) -> None:
        for end in self._ends:
            entry = write_file(self.root, self.log, self._archived, end, origin=self.origin, time_s=time_ms // 1000)
            self.files.append(self.root / entry.name.path)
            self._archived = end
        self._ends.clear()
        self.is_paused = False

    def restore(self, snapshot: LogBuilder, origin: str = RESTORED) -> None:
        self.log = snapshot.fork(seed=len(self.files) + 100)
        self.origin = origin
        self.policies.append(policy_for(origin))
        self._archived = snapshot.size

    def run(self, name: str, *arguments: str, output: str = "json") -> CommandResult:
        files = [self.root.with_name(f"{index}.policy") for index in range(len(self.policies))]
        for file, policy in zip(files, self.policies, strict=True):
            file.write_text(policy)
        self.target.opened.clear()
        policies = [f"--policy={file}" for file in files]
        code = command.main([name, str(self.root), *arguments, *policies, f"--output={output}"])
        return CommandResult(code, *self._capsys.readouterr())

    def annas(self, *arguments: str) -> list[int]:
        """Export anna's records, and return the offsets that the last policy verifies."""
        ran = self.run("list", "user:anna", *arguments, output="evidence")
        assert ran.code == 0, ran
        return [record.offset for record in verify_evidence(ran.out.splitlines(keepends=True), self.policies[-1])]

    def fails(self, code: int, *arguments: str) -> dict[str, Any]:
        ran = self.run("list", "user:anna", *arguments)
        assert (ran.code, ran.out) == (code, ""), ran
        return dict(json.loads(ran.err.splitlines()[-1]))

    def hints(self, *arguments: str) -> dict[str, str]:
        [counts] = self.run("count", *arguments).objects
        return {hint["code"]: hint["text"] for hint in counts["explanation"]["hints"]}

    def opened(self) -> list[int]:
        return [index for index, file in enumerate(self.files) if self.path_of(file) in self.target.opened]

    def path_of(self, file: Path) -> str:
        return str(file.relative_to(self.root))


@pytest.fixture
def empty(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Days:
    archive = Days(tmp_path, capsys)
    monkeypatch.setattr(options, "Directory", lambda _: archive.target)
    return archive


@pytest.fixture
def days(empty: Days) -> Days:
    for day in range(10):
        empty.add_day(day)
    return empty


def test_one_day_opens_its_neighbors_and_states_its_coverage(days: Days) -> None:
    ran = days.run("count", *period(4, 4))
    searched = ran.error["searched"]
    assert (ran.objects[0]["total"], days.opened()) == (2, [3, 4, 5, *NEWEST])
    assert (searched["from_offset"], searched["before_offset"], searched["files"]) == (6, 12, 3)
    assert (days.annas("--from=7", "--before=12"), days.opened()) == ([8, 10], [3, 4, 5, *NEWEST])
    assert (days.annas(*period(4, 4), "--clock=event"), len(days.opened())) == ([8], 10)


@pytest.mark.parametrize("day", [3, 4, 5])
@pytest.mark.parametrize("attack", ["delete", "earlier", "later", "edit", "drop", "blank", "all older", "forged end"])
def test_hiding_a_match_fails(days: Days, attack: str, day: int) -> None:
    file = days.files[day]
    match attack:
        case "delete":
            file.unlink()
        case "earlier" | "later":
            shutil.move(file, days.files[0 if attack == "earlier" else 9].parent)
        case "edit":
            rewrite(file, lambda rows: rows[0].update(text='{"user":"emil"}'))
        case "drop":
            rewrite(file, lambda rows: rows.pop(0))
        case "blank":
            blank(days.root, file, 2 * day)
        case "all older":
            for older in days.files[: day + 1]:
                older.unlink()
        case "forged end":
            for newer in days.files[day:]:
                newer.unlink()
            forged = days.snapshots[2 * day - 1]
            forged.time_ms = START_MS + 9 * DAY_MS
            forged.add()
            write_file(days.root, forged, 2 * day, cosigners=["n1"])
    days.fails(10, *MIDDLE)


def test_only_the_needed_cold_files_are_listed(days: Days) -> None:
    days.target.cold = set(map(days.path_of, days.files[:4]))
    problems = days.fails(7, *MIDDLE)["problems"]
    assert [problem["path"] for problem in problems] == list(map(days.path_of, days.files[2:4]))
    assert days.annas(*period(5, 5)) == [10]


def test_missing_newest_files_cause_a_hint_and_fail_with_a_checkpoint(days: Days, tmp_path: Path) -> None:
    (tmp_path / "kept").write_text(checkpoint_of(days.log).note)
    assert days.annas(*MIDDLE, f"--checkpoint={tmp_path}/kept") == [6, 8, 10]
    assert days.hints(*MIDDLE) == {}
    for file in days.files[5:]:
        file.unlink()
    assert list(days.hints(*MIDDLE)) == list(days.hints(*period(8, 9))) == ["archive_ends"]
    days.fails(10, *MIDDLE, f"--checkpoint={tmp_path}/kept")


def test_a_file_from_a_clock_that_was_set_back_is_found(days: Days) -> None:
    days.add_day(4)
    days.add_day(10)
    assert days.annas(*MIDDLE) == [6, 8, 10, 20]
    days.files[10].unlink()
    days.fails(10)


@pytest.mark.parametrize("is_backlog", [False, True])
@pytest.mark.parametrize(("error_days", "wrong_days"), [(-3000, 1), (-6, 3), (6, 3), (3000, 1)])
def test_a_wrong_clock_cannot_hide_that_other_files_are_missing(
    empty: Days, error_days: int, wrong_days: int, is_backlog: bool
) -> None:
    """The files from a wrong clock look like neighbors of the period, although they lie on its other side."""
    days = empty
    days.is_paused = is_backlog
    wrong = range(7, 7 + wrong_days) if error_days < 0 else range(4 - wrong_days, 4)
    for day in range(12):
        days.add_day(day, clock_error_days=error_days if day in wrong else 0)
    days.catch_up(START_MS + 20 * DAY_MS)
    assert days.annas(*period(4, 6)) == [8, 10, 12]
    for file in days.files[4:7]:
        file.unlink()
    days.fails(10, *period(4, 6))
    for file in days.files[:4] if error_days < 0 else days.files[7:]:
        file.unlink()
    if error_days < 0:
        days.fails(10, *period(4, 6))
    else:
        assert "too soon to confirm" in days.hints(*period(4, 6))["archive_ends"]


def test_a_backlog_is_read_whole_unless_offsets_limit_the_search(empty: Days) -> None:
    days = empty
    for day in range(14):
        days.is_paused = day >= 4
        days.add_day(day)
    days.catch_up(START_MS + 14 * DAY_MS)
    ran = days.run("count", *period(7, 7))
    assert (ran.objects[0]["total"], days.opened()) == (2, list(range(2, 14)))
    [limits] = re.findall(r"pass (--from \d+ --before \d+)", ran.err)
    assert (days.annas(*period(7, 7), *limits.split()), days.opened()) == ([14], [7, 12, 13])


@pytest.mark.parametrize(("recorded_start", "code"), [(4, 0), (0, 10)])
def test_a_backlog_can_start_where_the_log_says_that_archiving_began(
    empty: Days, recorded_start: int, code: int
) -> None:
    days = empty
    days.is_paused = True
    for day in range(12):
        days.add_day(day)
    days.log.add_messages(Position("archive", 1, ADD, ORIGIN, recorded_start, "", 1).message())
    days.archive()
    days.catch_up(START_MS + 12 * DAY_MS)
    for file in days.files[:2]:
        file.unlink()
    assert [days.run("count", *period(day, day)).code for day in (2, 3, 9)] == [10, code, code]


def test_without_the_old_policy_the_search_reads_on(days: Days) -> None:
    days.log.generation = 2
    for day in range(10, 20):
        days.add_day(day)
    assert (days.annas(*MIDDLE), days.opened()) == ([6, 8, 10], [*range(2, 7), 18, 19])
    days.fails(10)
    days.policies = [policy_for(generation=2)]
    assert (days.annas(*MIDDLE), days.opened()) == ([6, 8, 10], [*range(11), 18, 19])
    assert "reading later files" in days.run("count", *MIDDLE).err


def test_an_erasure_is_obeyed_before_and_verified_after_it_reaches_the_file(days: Days) -> None:
    key = f"--erasure-key={KEY.public}"
    order = KEY.sign(make_order([(8, days.log.appends[8].batch.time_ms)], by="admin", reason="case 17"), CLUSTER)
    store_orders(days.target, CLUSTER, OrderBook(ErasureKeys(CLUSTER, [KEY.public]), [order]))
    assert days.annas(*MIDDLE, key) == [6, 10]
    assert "erased" in days.hints("user:anna", *MIDDLE, key)
    assert [record["offset"] for record in days.run("list", "@erased:true", key).objects] == [8]

    listed = days.run("list", *MIDDLE)
    assert (listed.code, "--erasure-key" in listed.err) == (16, True)
    assert [record["offset"] for record in listed.objects if record.get("erased")] == [8]
    evidence = days.run("list", *MIDDLE, output="evidence")
    for withheld in (evidence, days.run("count", *MIDDLE), days.run("receipt", "--offset=8")):
        assert (withheld.code, withheld.out) == (16, ""), withheld
    for unaffected in (("list", *MIDDLE, "--from=9"), ("list", *period(5, 5)), ("receipt", "--offset=7")):
        assert days.run(*unaffected).code == 0
    # Whoever can write to the archive must not be able to hide a record with an order of their own.
    for trust in (f"--erasure-key={OTHER_KEY.public}", "--no-erasure-key"):
        assert days.annas(*MIDDLE, trust) == [6, 8, 10]
        assert "did not apply 1 erasure order ('case 17')" in days.run("list", *MIDDLE, trust).err
        assert days.run("receipt", "--offset=8", trust).code == 0

    unerased = days.files[4].read_bytes()
    blank(days.root, days.files[4], 8)
    days.fails(10, *MIDDLE)
    days.log.add_messages(order.message(1))
    days.archive()
    marker = days.root / f"_erasures/{days.path_of(days.files[10])}.marker"
    marker.parent.mkdir(parents=True)
    marker.touch()
    assert (days.annas(*MIDDLE, key), days.opened()) == ([6, 10], [2, 3, 4, 5, 6, 9, 10])
    assert (days.annas(*MIDDLE), days.opened()) == ([6, 10], [2, 3, 4, 5, 6, 9, 10])
    assert "did not apply" not in days.run("list", *MIDDLE).err
    shutil.rmtree(days.root / "_erasures")
    assert (days.annas(*MIDDLE), days.opened()) == ([6, 10], list(range(2, 11)))
    days.files[4].unlink()
    days.files[4].write_bytes(unerased)
    assert days.annas("--from=6", key) == [6, 10, 12, 14, 16, 18]
    assert days.run("count", "--from=6").code == 16


@pytest.mark.parametrize(("kept_orders", "later_days"), [(0, 0), (1, 3)])
def test_lost_erasure_orders_are_reported(days: Days, tmp_path: Path, kept_orders: int, later_days: int) -> None:
    """The copy has a file from before the erasures, and does not have all of their orders."""
    key = f"--erasure-key={KEY.public}"
    targets = [(offset, days.log.appends[offset].batch.time_ms) for offset in (7, 8)]
    orders = [KEY.sign(make_order([target], by="admin", reason="case 17"), CLUSTER) for target in targets]
    for number, order in enumerate(orders, start=1):
        days.log.add_messages(order.message(number))
    days.archive()
    for day in range(10, 10 + later_days):
        days.add_day(day)
        days.log.add_messages(Position("archive", day, COMMIT, ORIGIN, 0, "", 1, erasures_finished=2).message())
        days.archive()
    days.log.add_messages(Position("archive", 99, COMMIT, ORIGIN, 0, "", 1).message())
    days.archive()

    def store(count: int) -> None:
        store_orders(days.target, CLUSTER, OrderBook(ErasureKeys(CLUSTER, [KEY.public]), orders[:count]))

    store(kept_orders)
    commands = [("list", *MIDDLE, key), ("count", *MIDDLE, key), ("receipt", "--offset=8", key)]
    for arguments in commands:
        ran = days.run(*arguments)
        assert (ran.code, "the log has 2 erasure orders" in ran.err) == (0, True), ran

    assert days.annas(*MIDDLE, key) == [6, 10]
    assert days.run("receipt", "--offset=8", key).objects[0]["erased"]
    assert days.run("count", *MIDDLE).code == 16
    assert days.run("restore", key, f"--out={tmp_path}/backup").code == 0
    assert verify_directory(tmp_path / "backup", cluster=CLUSTER, keyring=NoKeyring()).erased_records == 2

    store(2)
    assert not any("the log has" in days.run(*arguments).err for arguments in commands)
    days.target.cold = set(map(days.path_of, days.files[-2:]))
    assert "erasure orders may be missing" in days.run("list", *MIDDLE, key).err


def test_a_history_must_be_chosen_only_where_they_differ(days: Days) -> None:
    days.restore(days.snapshots[14])  # in the middle of day 7
    for day in range(10, 20):
        days.add_day(day)
    assert days.run("count", *MIDDLE).objects[0]["total"] == 6
    assert (days.annas(*period(17, 17)), days.opened()) == ([29], [16, 17, 18, 19])
    days.fails(2, *period(9, 9))
    del days.policies[0]
    days.files[8].write_bytes(b"abandoned, so it does not matter")
    assert days.annas(*period(6, 10), f"--log={directory_of(RESTORED)}") == [12, 14, 15]


def test_a_renamed_file_cannot_move_a_fork_past_the_period(days: Days) -> None:
    days.restore(days.snapshots[3])
    days.add_day(10)
    log = f"--log={directory_of(RESTORED)}"
    assert days.annas(*MIDDLE, log) == []
    days.files[10].rename(days.files[10].with_name(f"{20:020}.parquet"))
    days.fails(10, *MIDDLE, log)


def test_a_period_before_a_fork_skips_the_files_in_between(days: Days) -> None:
    days.restore(days.snapshots[16])
    days.add_day(10)
    ran = days.run("count", *period(2, 2), f"--log={directory_of(RESTORED)}")
    assert (ran.objects[0]["total"], days.opened()) == (2, [1, 2, 3, 8, 10])


@pytest.mark.parametrize("seed", [0, 1, 2, 31, 43, 58])
def test_random_periods_of_forked_histories_are_exact_or_fail(empty: Days, seed: int) -> None:
    random = Random(seed)
    days = empty
    days.is_paused = bool(seed % 2)
    for day in range(10):
        days.add_day(day)
    days.catch_up(START_MS + 10 * DAY_MS - 1000)
    histories = {directory_of(ORIGIN): days.log}
    for number in range(2, 5):
        days.restore(random.choice(days.snapshots[-9:]), origin_of(CLUSTER, number, str(number) * 16))
        for _ in range(random.randint(1, 4)):
            days.add_day(len(days.files))
        histories[directory_of(days.origin)] = days.log
    for attempt in range(30):
        directory = random.choice(list(histories))
        first, last = sorted(random.choices(range(-1, len(days.files) + 1), k=2))
        start = random.choice([0, random.randrange(30)])
        stop = random.choice([99, random.randrange(30)])
        expected = [
            append.ids[0]
            for append in histories[directory].appends[start:stop]
            if first <= (append.batch.time_ms - START_MS) // DAY_MS <= last
        ]
        search = partial(days.run, "list", *period(first, last), f"--from={start}", f"--before={stop}")
        ran = search(f"--log={directory}")
        assert (ran.code, [record["id"] for record in ran.objects]) == (0, expected), (attempt, ran)

        if directory != directory_of(days.origin):
            continue
        # Neither omitting --log nor losing a file may silently change the result for the cluster's current history.
        ran = search()
        assert ran.code == 2 or (ran.code, [record["id"] for record in ran.objects]) == (0, expected), (attempt, ran)
        lost = random.choice(days.files[:-1])
        lost.rename(days.root / "_lost")
        ran = search(f"--log={directory}")
        assert ran.code == 10 or (ran.code, [record["id"] for record in ran.objects]) == (0, expected), (attempt, ran)
        (days.root / "_lost").rename(lost)


def test_evidence_spans_tiles_segments_and_workers(days: Days, monkeypatch: pytest.MonkeyPatch) -> None:
    random = Random(1)
    expected = list(range(0, 20, 2))
    for count in (235, 1, 700, 3, 66_000, 256):
        for _ in range(1 + count // 2000):
            for _ in range(random.randrange(2)):
                expected.append(days.log.size)
                days.post(b'{"user":"anna"}')
            days.post(*[b"{}"] * min(count, 2000))
        days.archive()
    monkeypatch.setattr(findings, "SEGMENT_BYTES", 1)
    assert days.annas("--newest-first") == expected[::-1]
    monkeypatch.setattr(tasks, "workers_for", lambda _: 2)
    assert days.annas("--last=12", "--limit=11") == expected[-12:-1]
    assert days.opened() == []  # by this process


def test_hints_report_what_a_result_may_miss(days: Days) -> None:
    assert "similar fields: 'user'" in days.hints("usr:anna")["unknown_field"]
    assert "wrong_type" in days.hints("user:>5")
    assert "empty_stream" in days.hints("--stream=billing")
    assert "undated" in days.hints("--every=1d", "--clock=event")
    assert list(days.hints("user:anna", *MIDDLE)) == ["maybe_unsearchable"]
    assert days.hints("user:anna", "--scan", *MIDDLE) == {}
    days.post(json.dumps({"message": '{"user":"anna"}'}).encode(), b'{"cut":"sho')
    days.archive()
    assert "field_in_envelope" in days.hints("user:anna")
    assert "unsearchable" in days.hints("user:anna", "--scan")


def test_event_time_fields_are_configurable(days: Days) -> None:
    days.post(b'{"at":"2020-01-02T00:00:00Z"}', b'{"at":"2020-01-01T00:00:00Z"}')
    days.archive()
    listed = days.run("list", "--order=event", "--limit=3", "--event-time=at").objects
    assert [record["offset"] for record in listed] == [21, 20, 0]


def test_keep_excuses_only_files_before_an_old_verified_one(days: Days, monkeypatch: pytest.MonkeyPatch) -> None:
    days.add_day(0)  # a clock that was set back
    monkeypatch.setattr("time.time", lambda: (START_MS + 10 * DAY_MS) / 1000)
    for day in (0, 2):  # an erasure renews a file, so they need not expire in order
        days.files[day].unlink()
    assert [days.run("verify", *keep).code for keep in ([], ["--keep=8d"], ["--keep=6d"])] == [10, 10, 0]
    days.files[9].unlink()
    assert days.run("verify", "--keep=6d").code == 10
    assert days.run("verify", "--keep=6m").code == 2


@pytest.mark.parametrize("wrong_days", [1, 3])
def test_keep_does_not_trust_the_masters_clock(days: Days, monkeypatch: pytest.MonkeyPatch, wrong_days: int) -> None:
    for day in range(10, 15):
        days.add_day(day, clock_error_days=-3000 if day < 10 + wrong_days else 0)
    monkeypatch.setattr("time.time", lambda: (START_MS + 15 * DAY_MS) / 1000)
    for file in days.files[:10]:
        file.unlink()
    assert days.run("verify", "--keep=7y").code == 10


def test_keep_works_after_a_change_of_keys_and_a_repair(empty: Days, monkeypatch: pytest.MonkeyPatch) -> None:
    days = empty
    for day in range(10):
        days.log.time_ms = START_MS + day * DAY_MS
        days.log.generation = 1 if day < 6 else 2
        days.post(b"{}")
        first = days.log.size - 1 - bool(day)
        archived_day = 9 if day == 1 else day
        entry = write_file(days.root, days.log, first, time_s=(START_MS + archived_day * DAY_MS) // 1000)
        days.files.append(days.root / entry.name.path)
        days.log.time_ms += DAY_MS
        add_position(days.log, entry)
    days.policies = [policy_for(generation=2)]
    monkeypatch.setattr("time.time", lambda: (START_MS + 10 * DAY_MS) / 1000)
    days.files[0].unlink()
    assert [days.run("verify", *keep).code for keep in ([], ["--keep=6d"])] == [10, 0]
