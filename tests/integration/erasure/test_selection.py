"""Test that ``erase`` selects only certain matches, and reports the records that it may have missed."""

from __future__ import annotations

import gzip
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from replicad.client import Client
from replicad.dev import DevCluster
from replicad.ingest.entry import Entry, SenderIdentity, messages_of
from replicad.query.formats.parsed import MAX_PARSED_BYTES
from tests.support.commandline import CommandLine
from tests.support.known_sources import TRAIL
from tests.support.nodes import PATIENT, TOKEN, running_cluster
from tests.support.programs import ROOT
from tests.support.waiting import PATIENCE_S

ADDRESS = "anna@example.org"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with running_cluster(tmp_path_factory.mktemp("cluster"), nodes=1, settings=PATIENT) as running:
        yield running


@pytest.fixture
def client(cluster: DevCluster) -> Iterator[Client]:
    with Client([cluster.master.address], token=TOKEN, timeout_s=PATIENCE_S) as connected:
        yield connected


def preview(cluster: DevCluster, *arguments: str) -> tuple[list[int], dict[str, int]]:
    *records, summary = CommandLine.of(cluster).run("erase", *arguments, "--dry-run", "--output", "json").objects
    return [record["offset"] for record in records], summary["caveats"]


def post_split(client: Client, stream: str, event: object, *, part_bytes: int) -> list[int]:
    entry = Entry(None, json.dumps(event).encode(), {})
    parts = messages_of(entry, SenderIdentity("shipper", None), payload_bytes=part_bytes, stream=stream)
    return [client.post(part.payload, id=part.id, headers=part.headers).offset for part in parts]


def test_negation_applies_to_the_whole_split_event(cluster: DevCluster, client: Client) -> None:
    event = {"user": "bo", "padding": "x " * 100}
    post_split(client, "split", event | {"hold": "lawsuit"}, part_bytes=100)
    released = post_split(client, "split", event, part_bytes=100)
    for query in ("bo NOT lawsuit", "NOT hold:*"):
        assert preview(cluster, query, "--stream", "split") == (released, {})


def test_unsearchable_records_are_reported_and_never_selected(cluster: DevCluster, client: Client) -> None:
    post_split(client, "opaque", {"user": "bo", "padding": "x" * MAX_PARSED_BYTES}, part_bytes=MAX_PARSED_BYTES)
    client.post(gzip.compress(b'{"user": "bo"}'), id="opaque:gzip")
    client.post("the first part has expired", id="opaque:event.2", headers={"part": "2/2"})
    for query in ("user:bo", "NOT user:bo"):
        assert preview(cluster, query, "--stream", "opaque") == ([], {"unparsed": 2, "compressed": 1, "incomplete": 1})


def test_derived_matches_come_last(cluster: DevCluster, client: Client) -> None:
    events = [
        {**TRAIL, "userIdentity": {"userName": "di"}},
        {"user": {"name": "di"}},
        {"event.action": "a", "by": "di"},
    ]
    derived, own, _ = (client.post(json.dumps(event), stream="derived").offset for event in events)
    assert preview(cluster, "user.name:di", "--stream", "derived") == ([own, derived], {"derived": 1, "unparsed": 1})


def test_near_matches_are_reported(cluster: DevCluster, client: Client) -> None:
    in_name = client.post("export-cy@example.org.csv", id="near:name").offset
    client.post("cy@example.org".encode("utf-16"), id="near:utf-16")
    in_header = client.post("login", id="near:header", headers={"user": "cy@example.org"}).offset
    assert preview(cluster, "cy@example.org", "--stream", "near") == ([in_header], {"near_match": 2})
    assert preview(cluster, "*cy@example.org*", "--stream", "near") == ([in_name, in_header], {"near_match": 1})
    assert preview(cluster, "/^cy@example.org$/", "--stream", "near") == ([in_header], {})

    client.post("Jürgen".encode("latin-1"), id="near:latin-1")
    client.post("Jürgen".encode("utf-16-le"), id="near:wide")
    client.post("login", id="near:of-bob4711")
    assert preview(cluster, "Jürgen", "--stream", "near") == ([], {"near_match": 2})
    assert preview(cluster, "bob4711", "--stream", "near") == ([], {"in_id": 1})

    client.post("vsftpd[9]: [ines] FAIL LOGIN", id="text:ftp")
    assert preview(cluster, "user.name:ines", "--stream", "text") == ([], {"unparsed": 1})


def test_wrong_times_in_records_file_are_reported(cluster: DevCluster, client: Client, tmp_path: Path) -> None:
    record = client.get(client.post("listed").id)
    file = tmp_path / "records.csv"
    for time in (record.time_ms // 1000, record.time_ms * 1000):
        file.write_text(f"{record.offset},{time}")
        assert "Unix milliseconds" in CommandLine.of(cluster).run("erase", "--records", str(file), "--dry-run").err
    file.write_text(f"{record.offset},{record.time_ms + 3_600_000}")
    assert preview(cluster, "--records", str(file)) == ([], {"other_time": 1})


def test_sql_in_the_guide(cluster: DevCluster, client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    duckdb = pytest.importorskip("duckdb", reason="only in the environment for development")
    archives = pytest.importorskip("tests.support.archives", reason="requires the `archive` extra")
    payloads: list[str | bytes] = [ADDRESS, "/?u=anna%40example.org", rf"to\n{ADDRESS}", b"\xff" + ADDRESS.encode()]
    offsets = [client.post(payload).offset for payload in payloads]
    offsets.append(client.post("login", headers={"user": ADDRESS}).offset)
    client.post(f"h{ADDRESS} and jo.{ADDRESS}")
    client.add_consumer("archive", "start")
    archives.ArchiverRound(client, archives.WatchedDirectory(tmp_path / "archive"))

    [sql] = re.findall(r"```sql\n(.*?)```", (ROOT / "docs/operate/erasure.md").read_text(), re.DOTALL)
    monkeypatch.chdir(tmp_path)
    with duckdb.connect() as connection:
        connection.execute(sql)
    assert preview(cluster, "--records", str(tmp_path / "records.csv")) == (offsets, {})
