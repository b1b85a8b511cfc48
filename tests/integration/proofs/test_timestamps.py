"""Test outside timestamps with real nodes and an ``openssl ts`` authority."""

from __future__ import annotations

import json
import shutil
import sys
import threading
import time
from collections.abc import Iterator
from functools import partial
from itertools import chain, pairwise, repeat
from pathlib import Path
from typing import Any

import pytest
import yaml

pytest.importorskip("pyarrow", reason="requires the `archive` extra")

from benchmarks.scale import audit as audit_benchmark
from replicad.client import Client
from replicad.dev import DevCluster, DevNode
from replicad.log.timestamp import TIME_HEADER, UNTRUSTED_PREFIX
from replicad.net.timestamp_request import request_token
from replicad.security import signing_key
from replicad.security.rfc3161 import make_request
from replicad.text.json_text import time_text
from tests.faults.release import ROOT, previous_release
from tests.integration.proofs.forging import append_hidden_from_time_index, hide_from_index, rewrite
from tests.support.archives import archive_program, client_of, restore_all_nodes
from tests.support.authority import Authority, new_authority, running_authority
from tests.support.clocks import DAY_S, LIBRARY, running_with_clocks
from tests.support.commandline import CommandLine
from tests.support.erasure import KEY, OTHER_KEY, erase_records, reconfigure
from tests.support.nodes import edit_config, running_cluster
from tests.support.scraping import get, samples_in
from tests.support.tuned_node import set_tuning
from tests.support.waiting import eventually_true

QUICK = {"timestamp_every_s": 2.0, "timestamp_retry_s": 0.1}
QUICK_RETENTION = {
    "retention_ms_per_s": 2000 / 86_400,
    "retention_mark_s": 1.0,
    "retention_propose_s": 1.0,
    "retention_settle_s": 0.0,
}
TIMESTAMPS = {"replicad:type": "timestamp"}


@pytest.fixture
def authority(tmp_path: Path) -> Iterator[Authority]:
    with running_authority(tmp_path / "authority") as running:
        yield running


def next_timestamp(client: Client) -> str:
    """Wait for a token that covers all records so far, and return the present time, which precedes it."""
    now_ms = time.time_ns() // 1_000_000
    size = client.post("marker").offset + 1

    def is_covered() -> bool:
        records = client.list(size, headers=TIMESTAMPS, min_offset=size - 1)
        return any(int(record.id[-20:]) >= size and int(record.headers[TIME_HEADER]) >= now_ms for record in records)

    eventually_true(is_covered, what="a new timestamp is committed")
    return time_text(now_ms)


def protected_since(client: Client) -> str:
    next_timestamp(client)
    return time_text(time.time_ns() // 1_000_000)


def rotate_key(cluster: DevCluster, stopped: DevNode, *, until: int) -> None:
    entries = yaml.safe_load(stopped.config_file.read_text())["nodes"]
    entry = entries[cluster.nodes.index(stopped)]
    (stopped.directory / "key").unlink()
    entry["former_keys"] = [{"public_key": entry["public_key"], "until": until}]
    entry["public_key"] = signing_key.generate(stopped.name, stopped.directory / "key")
    for node in cluster.nodes:
        edit_config(node, nodes=entries)
    reconfigure(cluster)


def test_eventful_period_verifies_on_cluster_backup_and_archive(authority: Authority, tmp_path: Path) -> None:  # noqa: PLR0915
    settings = {
        "timestamps": authority.settings,
        "erasure_keys": [KEY.public],
        "retention": {"keep": "1d", "wait_for": ["gate"]},
        "tuning": QUICK | QUICK_RETENTION,
    }
    with (
        running_cluster(tmp_path / "cluster", settings=settings, rolled_back=["node-1"]) as cluster,
        client_of(cluster) as client,
    ):
        first = cluster.nodes[0]
        cli = CommandLine(cluster.client_env(), cwd=tmp_path)
        archiver = archive_program(cluster, tmp_path, {"REPLICAD_ERASURE_KEYS": KEY.public})
        client.add_consumer("gate", "start", plain=True)
        client.add_consumer("archive", "start")
        early = protected_since(client)
        worker = next(node for node in cluster.nodes if node.name != client.status().master)
        reconfigure(cluster, [worker], timestamps={"ca_file": "missing.pem"})
        eventually_true(lambda: f"on {worker.name}: cannot read" in cli.run("status").out, what="the mistake is shown")
        reconfigure(cluster, [worker], timestamps=authority.settings)
        (tmp_path / "expired").write_text(client.receipt(client.post("expires").id).text)
        expired_size = client.checkpoint().size
        archiver.succeeds("run", "--once", "archive")
        next_timestamp(client)
        archiver.succeeds("run", "--once", "archive")
        archived_size = client.consumer("archive").position

        since = protected_since(client)
        (tmp_path / "kept").write_text(client.receipt(client.post("kept").id).text)
        secret = client.receipt(client.post("secret").id).record
        cluster.kill(first.name)
        next_timestamp(client)
        rotate_key(cluster, first, until=client.checkpoint().size)
        shutil.rmtree(first.data_dir)
        cluster.start(first.name)
        eventually_true(lambda: cli.run("switchover", f"--to={first.name}").code == 0, what="the new node is master")
        client.reset_consumer("gate", archived_size)
        addresses = [node.address for node in cluster.nodes]
        eventually_true(lambda: min(client.status(at).begin for at in addresses) > expired_size, what="records expire")
        erase_records(cluster, [secret])

        def results(backup: str, *options: str) -> list[tuple[int, dict[str, Any]]]:
            if not (tmp_path / backup).exists():
                # In this order, so that restoring the backup abandons no archived timestamp.
                assert archiver.run("run", "--once", "archive").code == 0
                assert cli.run("backup", f"--config={first.config_file}", f"--out={backup}").code == 0
            options = (f"--tsa-ca={authority.root_file}", "--output=json", *options)
            runs = [
                cli.run("verify-period", *options),
                cli.run("verify-period", backup, *options),
                archiver.run("verify", "archive", *options),
            ]
            assert all(run.out for run in runs), runs
            return [(run.code, run.objects[-1]) for run in runs]

        until = f"--until={next_timestamp(client)}"
        for code, report in results("first.backup", f"--since={since}", until, "--proof=kept"):
            assert (code, report["period_proved"], report["proofs"]) == (16, True, ["kept"])
            [erasure] = report["erasures"]
            assert (erasure["offsets"], erasure["signers"]) == ([secret.offset], [KEY.public.split("+")[1]])
        (tmp_path / "export").write_text("".join(client.evidence(query="kept")))
        audit = ("first.backup", f"--since={since}", until, "--proof=export", f"--origin={client.checkpoint().origin}")
        for key, query, expected in ((KEY, "kept", 0), (KEY, "kept OR marker", 17), (OTHER_KEY, "kept", 10)):
            runs = results(*audit, f"--erasure-key={key.public}", f"--all-matching={query}")
            assert [(code, report["matching"]["erased"]["offsets"]) for code, report in runs] == [
                (expected, [secret.offset])
            ] * 3
        # Only the archive still reaches back this far.
        older = results("first.backup", f"--since={early}", until, "--proof=expired")
        assert [(code, len(report["inconclusive"])) for code, report in older] == [(17, 1), (17, 1), (16, 0)]
        (tmp_path / "policy").write_text(client.policy())
        assert cli.run("checkpoint", "--policy=policy", "--proof=kept").code == 0
        cli.fails(17, "checkpoint", "--policy=policy", "--proof=expired")

        stopped_at = time.time()
        cluster.kill()
        reconfigure(cluster, retention=None)
        restore_all_nodes(cluster, tmp_path / "first.backup")
        until = f"--until={next_timestamp(client)}"
        for code, report in results("second.backup", f"--since={since}", until, "--max-gap=1s"):
            assert (code, len(report["origins"])) == (17, 2)
            assert any(gap["since"] < time_text(int(stopped_at * 1000)) < gap["until"] for gap in report["unprotected"])


def test_rewrite_with_all_keys_and_evidence_from_a_fork_are_detected(authority: Authority, tmp_path: Path) -> None:
    settings = {"timestamps": authority.settings, "tuning": QUICK}
    with running_cluster(tmp_path / "cluster", nodes=1, settings=settings) as cluster, client_of(cluster) as client:
        [node] = cluster.nodes
        cli = CommandLine(cluster.client_env(), cwd=tmp_path)
        since = protected_since(client)
        payment = client.post("pay 100 EUR")
        client.post("incriminating", id="victim")
        (tmp_path / "policy").write_text(client.policy())
        (tmp_path / "genuine").write_text("".join(client.evidence(id=payment.id)))

        cluster.stop()
        shutil.copytree(node.data_dir, tmp_path / "real")
        cluster.start()
        invented = client.post("invented")
        (tmp_path / "forked").write_text("".join(client.evidence(id=invented.id)))
        fork_size = client.checkpoint().size
        cluster.stop()
        shutil.rmtree(node.data_dir)
        (tmp_path / "real").rename(node.data_dir)
        cluster.start()
        audit = ("checkpoint", "--policy=policy", "--state=state")
        assert "forked copy" in cli.succeeds("verify-receipt", "forked", "--policy=policy").out
        assert cli.fails(10, *audit, "--proof=forked")["check"] == "history"
        list(client.post_many(["real"] * fork_size))
        assert cli.fails(10, *audit, "--proof=forked")["check"] == "history"
        assert cli.run(*audit, "--proof=genuine").code == 0  # a forged file raises no lasting alarm

        period = (f"--since={since}", f"--until={next_timestamp(client)}")
        verify = ("verify-period", f"--tsa-ca={authority.root_file}", *period)
        cli.succeeds(*verify, "--proof=genuine")
        assert cli.fails(10, *verify, "--proof=forked")["check"] == "history"

        cluster.stop()
        rewrite(node.data_dir / "log.db", forger=node, start=payment.offset, without="victim")
        assert cli.fails(10, *verify, str(node.data_dir))["check"] == "timestamp"
        cluster.start()
        assert cli.fails(10, *verify)["check"] == "timestamp"


def test_a_record_that_root_has_removed_from_the_index_is_named(authority: Authority, tmp_path: Path) -> None:
    settings = {"timestamps": authority.settings, "tuning": QUICK}
    with running_cluster(tmp_path / "cluster", nodes=1, settings=settings) as cluster, client_of(cluster) as client:
        cli = CommandLine(cluster.client_env(), cwd=tmp_path)
        since = protected_since(client)
        refunds = [client.post({"user": "mara", "refund": amount}).offset for amount in (5, 90_000, 7)]
        list(client.post_many([{"user": "bo"}] * 3000))
        period = (f"--tsa-ca={authority.root_file}", f"--since={since}", f"--until={next_timestamp(client)}")
        eventually_true(lambda: list(cluster.master.data_dir.glob("search/0*/split.json")), what="a split is sealed")
        cluster.stop()
        hide_from_index(cluster.master.data_dir, refunds[1])
        cluster.start()

        def audit(*options: str) -> tuple[int, list[int]]:
            export = cli.run("list", "user:mara", "--output=evidence", *options).out
            (tmp_path / "export").write_text(export)
            ran = cli.run("verify-period", *period, "--proof=export", "--all-matching=user:mara", "--output=json")
            return ran.code, ran.objects[0]["matching"]["omitted"]["offsets"]

        eventually_true(lambda: client.count(query="user:mara").total == 2, what="the forged index is in use")
        assert audit() == (17, [refunds[1]])
        assert audit("--scan") == (0, [])


def test_a_quarter_whose_events_arrived_late(authority: Authority, tmp_path: Path) -> None:
    settings = {"timestamps": authority.settings, "tuning": QUICK}
    with running_cluster(tmp_path / "cluster", nodes=1, settings=settings) as cluster, client_of(cluster) as client:
        cli = CommandLine(cluster.client_env(), cwd=tmp_path)
        since = protected_since(client)
        days = ("2025-12-31", "2026-01-01", "2026-03-31", "2026-04-01")
        list(client.post_many([{"user": "anna", "time": f"{day}T12:00:00Z"} for day in days]))
        arrival = (f"--since={since}", f"--until={next_timestamp(client)}")
        query = "user:anna @event_time:>=2026-01-01 @event_time:<2026-04-01"
        (tmp_path / "q1.evidence").write_text(cli.run("list", query, *arrival, "--output=evidence").out)
        export = ("--proof=q1.evidence", f"--all-matching={query}")
        ran = cli.run("verify-period", f"--tsa-ca={authority.root_file}", *arrival, *export, "--output=json")
        assert (ran.code, ran.objects[0]["matching"]["matches"]) == (0, 2)


def test_a_forged_time_index_cannot_hide_a_backdated_record(tmp_path: Path) -> None:
    since_ms = (round(time.time() * 1000) // audit_benchmark.DAY_MS - audit_benchmark.DAYS - 1) * audit_benchmark.DAY_MS
    period = (f"--since={since_ms}", f"--until={since_ms + audit_benchmark.DAY_MS}")
    verify = ("verify-period", "--tsa-ca=tsa.pem", "--max-gap=6h", *period)
    with running_cluster(tmp_path / "cluster", nodes=1, settings={"limits": {"scrub_rate": 0}}) as cluster:
        cli = CommandLine(cluster.client_env(), cwd=tmp_path)
        cluster.stop()
        audit_benchmark.fill(cluster, tmp_path, records=2000, since_ms=since_ms)
        data_dir = str(cluster.master.data_dir)
        cli.succeeds(*verify, data_dir)
        offset = append_hidden_from_time_index(cluster.master, b"refund", time_ms=since_ms + 1)

        cluster.start()
        ran = cli.run(*verify, "--output=json")
        assert (ran.code, [misdated["first"] for misdated in ran.objects[0]["misdated"]]) == (17, [offset])
        if not previous_release(tmp_path / "previous"):
            assert cli.with_env(PYTHONPATH=str(tmp_path / "previous")).run(*verify).code == 17
        cluster.stop()
        assert "time index" in cli.run(*verify, data_dir).err


def test_hostile_authority_causes_only_a_warning(authority: Authority, tmp_path: Path) -> None:
    has_ended = threading.Event()

    def drip(_query: bytes) -> Iterator[bytes]:
        yield b"HTTP/1.0 200 OK\r\nX: "
        while not has_ended.wait(0.2):
            yield b"x"

    tuning = QUICK | {"timestamp_request_s": 3.0, "timestamp_overdue_s": 0.0}
    with (
        running_authority(tmp_path / "hostile") as hostile,
        running_cluster(tmp_path / "cluster", nodes=1, metrics=True, settings={"tuning": tuning}) as cluster,
        client_of(cluster) as client,
    ):
        cli = CommandLine.of(cluster)
        assert "outside timestamp: not configured" in cli.succeeds("status").out

        def posts_and_reports(text: str) -> bool:
            client.post("unaffected")
            return text in client.status().timestamp_error

        reconfigure(cluster, timestamps={"urls": [f"{hostile.url}/secret-account"], "ca_file": "missing.pem"})
        eventually_true(partial(posts_and_reports, "cannot read timestamps.ca_file"), what="the file is reported")
        hostile.respond = drip
        shutil.copy(authority.root_file, cluster.master.directory / "missing.pem")
        redirect = f"HTTP/1.0 302 Found\r\nLocation: {authority.url}\r\n\r\n".encode()
        behaviors: dict[str, Any] = {
            "no complete response": drip,
            "not an RFC 3161 response": lambda _: chain([b"HTTP/1.0 200 OK\r\n\r\n"], repeat(bytes(65536), 1000)),
            "not valid HTTP": lambda _: [b"\x1b[2J\r\n"],
            "HTTP status 302": lambda _: [redirect],
            # The digest follows the bytes 04 20. This is an old response for the same root, so only the nonce differs.
            "another request": lambda query: authority.respond(make_request(query.partition(b"\x04\x20")[2][:32], 1)),
        }
        for text, respond in behaviors.items():
            hostile.respond = respond
            eventually_true(partial(posts_and_reports, text), what=f"the master reports {text!r}")
        has_ended.set()
        [row] = cli.objects("status")
        assert (row["verdict"]["condition"], row["verdict"]["reason"]) == ("warning", "timestamp_overdue")
        assert "secret-account" not in str(row) + cluster.master.log_file.read_text()
        assert client.count(headers=TIMESTAMPS).total == 0
        client.add_consumer("late", "start", warn_after_s=0.001)
        eventually_true(lambda: cli.objects("status")[0]["verdict"]["reason"] == "consumer_late", what="it ranks last")

        reconfigure(cluster, timestamps={"urls": [hostile.url, authority.url]})
        eventually_true(lambda: client.status().timestamp_ms, what="the second authority is used")
        assert " ago, by CN=Test TSA\n" in cli.succeeds("status").out
        assert samples_in(get(cluster.master.metrics_address, "/metrics")[1])["outside_timestamp_seconds"] > 1e9

        # After a restart, the master finds the newest timestamp in the log.
        reconfigure(cluster, timestamps={"urls": [hostile.url]})
        cluster.restart(cluster.master.name)
        eventually_true(lambda: client.status().timestamp_authority == "CN=Test TSA", what="the status is recovered")


def test_idle_cluster_adds_only_timestamps_and_positions(authority: Authority, tmp_path: Path) -> None:
    tuning = QUICK | {"audit_reads_s": 0.1, "audit_known_reads_s": 0.1}
    settings = {"timestamps": authority.settings, "audit": {"events": ["reads"]}, "tuning": tuning}
    with running_cluster(tmp_path / "cluster", nodes=1, settings=settings) as cluster, client_of(cluster) as client:
        client.add_consumer("archive", "start")
        client.add_consumer("alerts", "start")
        with archive_program(cluster, tmp_path).started("run", "--every=1s", "archive"):
            eventually_true(lambda: client.consumer("archive").position, what="the archiver is running")
            start = client.status().commit_size
            end_ms = time.time() * 1000 + 6000
            eventually_true(lambda: (client.status().timestamp_ms or 0) > end_ms, what="several more tokens")
        records = list(client.list(start, include_system=True))
        tokens = [record for record in records if TIMESTAMPS.items() <= record.headers.items()]
        assert len(records) <= 2 * len(tokens) + 4, [record.id for record in records]

        assert list(client.list()) == []
        assert client.count(text="token", headers=TIMESTAMPS).total == 0
        with client.consume("alerts", follow=False) as subscription:
            delivered = {record.id.split(":")[1] for records in subscription for record in records}
        assert "epoch" in delivered
        assert "timestamp" not in delivered


@pytest.mark.skipif(LIBRARY is None, reason="requires faketime")
def test_skew_against_the_authority_is_reported_until_it_is_fixed(authority: Authority, tmp_path: Path) -> None:
    with running_with_clocks(tmp_path / "cluster", {"timestamps": authority.settings}, nodes=1, start=False) as clocks:
        cli = CommandLine.of(clocks.cluster)

        def set_skew(skew_s: int) -> None:
            clocks.days = skew_s / DAY_S
            clocks.write()

        set_skew(-1200)
        clocks.cluster.start()
        eventually_true(lambda: "behind the timestamp authority" in cli.run("status").out, what="the skew is reported")
        assert "in the future, by CN=Test TSA" in cli.succeeds("status").out
        assert cli.objects("status")[0]["verdict"]["reason"] == "timestamp_skew"
        set_skew(90)
        eventually_true(lambda: "ahead of the timestamp" in cli.run("status", "--strict").err, what="so is a small one")
        set_skew(0)
        eventually_true(lambda: cli.run("status", "--strict").code == 0, what="the warning ends")


def untrusted_times_ms(client: Client) -> list[int]:
    return [record.time_ms for record in client.list(headers=TIMESTAMPS) if record.id.startswith(UNTRUSTED_PREFIX)]


def wait_for_failures(node: DevNode, count: int) -> None:
    before = node.log_file.read_text().count("timestamp_failed")
    eventually_true(lambda: node.log_file.read_text().count("timestamp_failed") >= before + count, what="attempts fail")


def test_new_root_causes_a_warning_but_no_gap(authority: Authority, tmp_path: Path) -> None:
    tuning = QUICK | {"timestamp_overdue_s": 3.0, "log_burst": 1000}
    with (
        running_authority(tmp_path / "renewed") as renewed,
        running_cluster(tmp_path / "cluster", nodes=1, metrics=True, settings={"tuning": tuning}) as cluster,
        client_of(cluster) as client,
    ):
        cli = CommandLine.of(cluster)
        reconfigure(cluster, timestamps=authority.settings | {"urls": [renewed.url, authority.url]})
        since = protected_since(client)
        assert untrusted_times_ms(client) == [], "another authority succeeded"

        authority.respond = lambda _: iter([])
        eventually_true(lambda: untrusted_times_ms(client), what="an untrusted token is stored")
        trusted_ms = client.status().timestamp_ms
        assert trusted_ms
        until = time_text(time.time_ns() // 1_000_000)
        count = len(untrusted_times_ms(client))
        eventually_true(lambda: len(untrusted_times_ms(client)) >= count + 2, what="more follow")
        assert all(later - earlier >= 2000 for earlier, later in pairwise(untrusted_times_ms(client)))

        def assert_overdue() -> None:
            assert client.status().timestamp_ms == trusted_ms
            samples = samples_in(get(cluster.master.metrics_address, "/metrics")[1])
            assert samples["outside_timestamp_seconds"] == trusted_ms / 1000
            status = cli.run("status", "--strict")
            assert status.code == 13
            assert "add it to timestamps.ca_file" in status.err

        assert_overdue()
        roots = tmp_path / "roots.pem"
        roots.write_text(authority.root_file.read_text() + renewed.root_file.read_text())
        verify = ("verify-period", f"--since={since}", f"--until={until}")
        assert cli.run(*verify, f"--tsa-ca={authority.root_file}").code == 17
        assert cli.run(*verify, f"--tsa-ca={roots}").code == 0

        # A restart resets neither the warning nor the interval.
        cluster.stop()
        stopped_ms = time.time() * 1000
        set_tuning(cluster.master.config_file, tuning | {"timestamp_every_s": 3600})
        cluster.start()
        wait_for_failures(cluster.master, 4)
        assert_overdue()
        assert max(untrusted_times_ms(client)) < stopped_ms

        shutil.copy(roots, authority.root_file)
        eventually_true(lambda: cli.run("status", "--strict").code == 0, what="the new root is used")


@pytest.mark.parametrize("flaw", ["", "signature", "nonce", "digest"])
def test_untrusted_token_must_be_valid_otherwise(authority: Authority, tmp_path: Path, flaw: str) -> None:
    digest = b"d" * 32

    def respond(query: bytes) -> Iterator[bytes]:
        queries = {"nonce": make_request(digest, 1), "digest": query.replace(digest, bytes(32))}
        [response] = authority.respond_honestly(queries.get(flaw, query))
        yield response[:-4] + bytes(4) if flaw == "signature" else response

    authority.respond = respond
    output = request_token(authority.url, new_authority().write_root(tmp_path / "other.pem"), digest)
    assert set(output) == ({"error"} if flaw else {"error", "untrusted_token"})


def test_master_of_previous_release_ignores_untrusted_tokens(authority: Authority, tmp_path: Path) -> None:
    if why := previous_release(tmp_path / "previous"):
        pytest.skip(why)
    command = ["env", "PYTHONPATH=release", sys.executable, "-P", "-m", "tests.support.tuned_node"]
    settings = {"timestamps": authority.settings, "tuning": QUICK | {"timestamp_overdue_s": 2.0}}
    with (
        running_authority(tmp_path / "renewed") as renewed,
        running_cluster(tmp_path / "cluster", metrics=True, settings=settings, command=command, start=()) as cluster,
        client_of(cluster) as client,
    ):
        for node in cluster.nodes:
            (node.directory / "release").symlink_to(ROOT if node == cluster.master else tmp_path / "previous")
        cluster.start()
        since = protected_since(client)
        client.post("during the period")
        period = (f"--since={since}", f"--until={next_timestamp(client)}")
        authority.respond = renewed.respond_honestly
        eventually_true(lambda: untrusted_times_ms(client), what="an untrusted token is stored")
        before = client.status(cluster.master.address)

        cluster.kill(cluster.master.name)
        client.post("after the failover")
        master = cluster.node(client.status().master)
        eventually_true(lambda: client.status(master.address).timestamp_error, what="the new master has tried")
        after = client.status(master.address)
        assert after.version != before.version
        assert after.timestamp_ms == before.timestamp_ms
        assert "timestamp_overdue" in [problem.reason for problem in after.problems]
        samples = samples_in(get(master.metrics_address, "/metrics")[1])
        assert round(samples["outside_timestamp_seconds"] * 1000) == before.timestamp_ms
        CommandLine.of(cluster).succeeds("verify-period", f"--tsa-ca={authority.root_file}", *period)


def test_disabling_timestamps_is_audited(authority: Authority, tmp_path: Path) -> None:
    timestamps = authority.settings | {"urls": [f"{authority.url}/secret-account"]}
    settings = {"timestamps": timestamps, "audit": {"events": ["logins"]}}
    with running_cluster(tmp_path / "cluster", nodes=1, settings=settings) as cluster, client_of(cluster) as client:

        def events() -> list[dict[str, Any]]:
            return [json.loads(record.payload) for record in client.list(headers={"replicad:event": "timestamps"})]

        reconfigure(cluster, timestamps=None)
        reconfigure(cluster, timestamps=timestamps)
        cluster.stop()
        reconfigure(cluster, timestamps=None, audit=None)
        cluster.start()
        eventually_true(lambda: len(events()) == 4, what="all changes are recorded")
        for event, change in zip(events(), ("present", "removed", "added", "removed"), strict=True):
            assert event[change] == [{"authority": authority.url.removeprefix("http://")}]
