"""Test that writers without the reader role store each message once, although they cannot compare foreign records."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from replicad.admin.tokens import create_token
from replicad.cli import resubmit
from replicad.cli.options import Session
from replicad.client import Client, Forbidden, IdConflict, Record
from replicad.client.lines.ids import TextIds
from replicad.client.substitutes import author_id
from replicad.config.file import load_for_tool
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.logging import AuditHandler
from replicad.logging.spool import LogMessage, encode_entry
from tests.support.commandline import CommandLine
from tests.support.nodes import TOKEN, running_cluster
from tests.support.waiting import PATIENCE_S, eventually_true

FORMER_NAMES = {"shop": [], "till": [], "operator": [], "store": ["shop"]}


@dataclass
class Writers:
    cluster: DevCluster
    tokens: dict[str, str]

    def client(self, name: str) -> Client:
        return Client(self.cluster.master.address, token=self.tokens[name], timeout_s=PATIENCE_S)

    def post_unique(self, name: str, line: bytes) -> None:
        cli = CommandLine.of(self.cluster).with_env(AUTH_TOKEN=self.tokens[name])
        assert cli.run("post", "--lines", "--unique", stdin=line + b"\n").code == 0

    def authors_of(self, payload: bytes) -> list[str]:
        with self.client("token") as reader:
            return [record.author for record in reader.list(level="linearizable") if record.payload == payload]

    def resubmit(self, name: str, record: Record, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv("AUTH_TOKEN", self.tokens[name])
        config = load_for_tool(self.cluster.master.config_file)
        resubmit.post_again(Session(), config, [record], write_concern="majority", is_confirmed=True)

    def send_spool(self, name: str, directory: Path, message: LogMessage) -> None:
        file = directory / "left.spool"
        file.write_bytes(encode_entry(message))
        handler: logging.Handler = AuditHandler(self.cluster.master.address, token=self.tokens[name], spool=directory)
        eventually_true(lambda: not file.exists(), what="the spool is sent")
        handler.close()


@pytest.fixture(scope="module")
def writers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Writers]:
    directory = tmp_path_factory.mktemp("writers")
    file = directory / "tokens.yaml"
    tokens = {"token": TOKEN}
    for name, former_names in FORMER_NAMES.items():
        tokens[name] = create_token(
            name,
            [Role.WRITER],
            streams=None,
            lifetime_s=None,
            rate=None,
            rate_bytes=None,
            path=file,
            former_names=former_names,
        ).token
    with running_cluster(directory / "cluster", nodes=1, settings={"tokens_file": str(file)}) as cluster:
        yield Writers(cluster, tokens)


def quarantined(message: LogMessage) -> Record:
    return Record(0, 1, 0, message.id, "shop", message.headers, message.payload.encode(), True)


@pytest.mark.parametrize("operator", ["token", "operator"])
def test_retry_after_resubmit(writers: Writers, operator: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    message = LogMessage(f"resubmitted by {operator}", f"first-{operator}", {"level": "INFO"})
    for _ in range(2):
        writers.resubmit(operator, quarantined(message), monkeypatch)
    for name in ("shop", "store"):
        writers.send_spool(name, tmp_path, message)
    with writers.client("till") as stranger, pytest.raises(IdConflict):
        stranger.post(message.payload, id=message.id, headers=message.headers)
    assert writers.authors_of(message.payload.encode()) == [operator]


@pytest.mark.parametrize("operator", ["token", "operator"])
def test_resubmit_after_retry(
    writers: Writers, operator: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    message = LogMessage(f"retried before {operator}", f"second-{operator}", {"level": "INFO"})
    with writers.client("shop") as shop:
        offset = shop.post(message.payload, id=message.id, headers=message.headers).offset
    with writers.client("token") as reader:  # a node writes its commit size to disk only when such a read needs it
        assert list(reader.list(offset, level="committed"))
    writers.resubmit(operator, quarantined(message), monkeypatch)
    assert "0 posted, 1 already in the log" in capsys.readouterr().out
    assert writers.authors_of(message.payload.encode()) == ["shop"]


def test_spool_is_resent_under_a_new_name(writers: Writers, tmp_path: Path) -> None:
    for name in ("shop", "store"):
        writers.send_spool(name, tmp_path, LogMessage("spooled", "spooled-1", {}))
    assert writers.authors_of(b"spooled") == ["shop"]


def test_a_renamed_writer_gets_receipts_for_its_earlier_records(writers: Writers) -> None:
    with writers.client("shop") as shop, writers.client("store") as store, writers.client("till") as stranger:
        posted = shop.post("before the rename")
        assert store.receipt(posted.id).record.author == "shop"
        with pytest.raises(Forbidden):
            stranger.receipt(posted.id)


def test_each_writer_stores_a_unique_line_once(writers: Writers) -> None:
    for name in ("shop", "till", "till", "store"):
        writers.post_unique(name, b"disk full")
    assert writers.authors_of(b"disk full") == ["shop", "till"]


def test_unique_line_is_stored_although_its_predictable_ids_are_taken(writers: Writers) -> None:
    [line_id] = TextIds({}).of_lines(1, [b"root login"])
    with writers.client("till") as squatter:
        for taken in (line_id, author_id(line_id, author="shop")):
            squatter.post("nothing", id=taken)
    writers.post_unique("shop", b"root login")
    assert writers.authors_of(b"root login") == ["shop"]
