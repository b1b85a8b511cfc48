"""Archives for tests: files from a log without a cluster, and the program with a real one."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path
from typing import Any, BinaryIO

import pytest

pytest.importorskip("pyarrow", reason="only with the extra archive")

import pyarrow.parquet as pq

from replicad.archive import parquet
from replicad.archive.archiver import Archiver, RecordedFile
from replicad.archive.keys import BatchKeys
from replicad.archive.layout import FileName, Footer, day_of, directory_of, name_of
from replicad.archive.manifest import ManifestEntry
from replicad.archive.reading import ArchiveReader
from replicad.archive.restore import history_to_restore, write_backup
from replicad.archive.target import Directory, StoredFile, Target, sha256_of
from replicad.archive.verify import VerifyOptions
from replicad.client import Client, NewMessage
from replicad.dev import DevCluster
from replicad.errors import ColdFileError
from replicad.log.body import decode_records, encode_records
from replicad.log.checkpoint import Checkpoint, Consistency, cosigner_key, origin_of
from replicad.log.policy import parse_policy, policy_text
from replicad.log.position import COMMIT, Position
from replicad.log.tree import Hashes, consistency_proof, edge_of, leaf_hashes, root_at, subtree_root
from tests.support.builders import CLUSTER, NODES, LogBuilder, signer
from tests.support.commandline import CommandLine
from tests.support.programs import ROOT
from tests.support.results import all_posted
from tests.support.waiting import PATIENCE_S

ORIGIN = origin_of(CLUSTER, 1, "a" * 16)
VOTERS = NODES[:3]


def policy_for(origin: str = ORIGIN, generation: int = 1) -> str:
    keys = {node: [signer(node, generation).verifier] for node in VOTERS}
    return policy_text(origin, CLUSTER, keys, cosigners=2)


def trusting(origin: str = ORIGIN, generation: int = 1) -> list[Callable[[Checkpoint], Any]]:
    """Return the policies of a verification."""
    return [lambda _: parse_policy(policy_for(origin, generation))]


def _hashes(log: LogBuilder) -> Hashes:
    leaves = leaf_hashes(leaf for each in log.appends for leaf in decode_records(each.batch.body).leaves)
    return lambda level, index: subtree_root(leaves[index << level : (index + 1) << level])


def checkpoint_of(log: LogBuilder, origin: str = ORIGIN, cosigners: Sequence[str] = VOTERS) -> Checkpoint:
    checkpoint, keys = (
        Checkpoint(origin, log.size, log.tree.root()),
        [signer(each, log.generation) for each in cosigners],
    )
    lines = [checkpoint.cosign(cosigner_key(CLUSTER, key.verifier), key.sign, time_s=1_800_000_000) for key in keys]
    return checkpoint.with_signatures([checkpoint.sign(keys[0].verifier.public_key, keys[0].sign), *lines])


def write_file(
    root: Path,
    log: LogBuilder,
    first: int,
    end: int = 0,
    *,
    origin: str = ORIGIN,
    cosigners: Sequence[str] = VOTERS,
    group_records: int = parquet.GROUP_RECORDS,
    chunk_bytes: int = parquet.CHUNK_BYTES,
) -> ManifestEntry:
    """Archive the batches from ``first`` up to ``end``, by default all, with a checkpoint of the whole log."""
    end, hashes, content = end or log.size, _hashes(log), BytesIO()
    batches = [each.batch for each in log.appends if first <= each.batch.first_offset < end]
    writer = parquet.FileWriter(content, CLUSTER, group_records=group_records, chunk_bytes=chunk_bytes)
    for batch in batches:
        writer.add(batch)
    consistency = Consistency(end, consistency_proof(hashes, end, log.size), checkpoint_of(log, origin, cosigners))
    writer.finish(Footer(first, root_at(hashes, end), edge_of(hashes, first), consistency))
    name = FileName(first, directory_of(origin), day_of(batches[0].time_ms))
    (root / name.path).parent.mkdir(parents=True, exist_ok=True)
    (root / name.path).write_bytes(content.getvalue())
    return ManifestEntry(name, sha256_of(content), end)


def add_position(log: LogBuilder, note: ManifestEntry, *, name: str = "archive") -> None:
    """Append the archiver's position record for a file that ends at the end of the log."""
    log.add_messages(Position(name, log.size, COMMIT, ORIGIN, log.size, "", 1, note.encode()).message())


class WatchedDirectory(Directory):
    """Remembers which files were listed and opened. Those in ``cold`` cannot be read, as in the class GLACIER."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.cold = set[str]()
        self.listed = set[str]()
        self.opened = set[str]()

    def list(self, prefix: str) -> list[StoredFile]:
        files = super().list(prefix)
        self.listed |= {stored.path for stored in files}
        return files

    @contextmanager
    def open(self, path: str, version: str = "") -> Iterator[BinaryIO]:
        self.opened.add(path)
        if path in self.cold:
            raise ColdFileError("it is in cold storage")
        with super().open(path, version) as file:
            yield file


def restore(root: Path, out: Path, wanted: VerifyOptions, *, log: str | None = None, unproved: bool = False) -> None:
    """Write a backup file from a directory."""
    reader = ArchiveReader(Directory(root), replace(wanted, cluster=CLUSTER))
    archive, history = history_to_restore(reader, log=log, unproved=unproved)
    keys = BatchKeys(CLUSTER, [signer(node).verifier for node in NODES])
    write_backup(reader.target, archive, history, out, keys=keys, progress=print)


def copy_to_origin(root: Path, file: Path, origin: str) -> Path:
    """Write the rows of a file into the directory of another origin, as anybody can without a key."""
    name = name_of(str(file.relative_to(root)))
    assert name
    copy = root / name._replace(directory=directory_of(origin)).path
    copy.parent.mkdir(parents=True, exist_ok=True)
    with (
        file.open("rb") as source,
        copy.open("wb") as content,
        closing(parquet.FileWriter(content, name.cluster)) as writer,
    ):
        reader = parquet.FileReader(source, name)
        for head, records, _ in reader.batches():
            writer.add(replace(head, body=encode_records(records)))
        proof = reader.footer.consistency
        forged = proof._replace(checkpoint=replace(proof.checkpoint, origin=origin))
        writer.finish(reader.footer._replace(consistency=forged))
    return copy


def rewrite(path: Path, change: Callable[[list[dict[str, Any]]], object] = list, **options: Any) -> None:
    """Write a file again with its footer, after ``change`` has changed its rows."""
    file = pq.ParquetFile(path)
    table, footer = file.read(), file.metadata.metadata
    rows = table.to_pylist()
    change(rows)
    path.unlink()
    with pq.ParquetWriter(path, parquet.SCHEMA, **parquet.OPTIONS | options) as writer:
        writer.write_table(table.from_pylist(rows, parquet.SCHEMA))
        writer.add_key_value_metadata(footer)


# --- with a cluster ---------------------------------------------------------------------------------------------------


def archive_program(cluster: DevCluster | None, cwd: Path, env: Mapping[str, str] | None = None) -> CommandLine:
    return CommandLine({**(cluster.client_env() if cluster else {}), **(env or {})}, cwd=cwd, module="replicad.archive")


class Round:
    """Runs one round of a new archiver in this process, and keeps what it reports."""

    def __init__(self, client: Client, target: Target) -> None:
        self.are_new = list[bool]()  # for each file
        self.warnings = ""
        archiver = Archiver(client, target, "archive", self)
        archiver.prepare()
        archiver.run_round(lambda consumer: bool(consumer.lag))

    def progress(self, offset: int) -> None:
        pass

    def on_file_recorded(self, file: RecordedFile) -> None:
        self.are_new.append(file.is_new)

    def warn(self, text: str) -> None:
        self.warnings += f"{text}\n"


def client_of(cluster: DevCluster) -> Client:
    addresses = [node.address for node in cluster.nodes]
    return Client(addresses, token=cluster.layout.token, ca=cluster.layout.ca_file or "", timeout_s=PATIENCE_S)


def offsets_in(directory: Path) -> list[int]:
    """Return the offsets of all rows, sorted."""
    files = directory.glob("log=*/*/*.parquet")
    return sorted(each for file in files for each in pq.ParquetFile(file).read(["log_offset"])[0].to_pylist())


def restore_all_nodes(cluster: DevCluster, backup: Path, *options: str) -> None:
    """Delete the data of the stopped nodes, restore them, and start them."""
    log_id: list[str] = []
    for node in cluster.nodes:
        shutil.rmtree(node.data_dir, ignore_errors=True)
        [done] = CommandLine({}).objects(
            "restore", str(backup), "--config", str(node.config_file), "--yes", *options, *log_id
        )
        log_id = ["--log-id", done["log_id"]]
    cluster.start(timeout_s=PATIENCE_S)


def sshd_entry(message: str, *, day: int = 1, command: str = "sshd", tag: str = "sshd", uid: int = 0) -> NewMessage:
    """Return a journal entry from the last minute of a day in March 2025."""
    time_us = int(datetime(2025, 3, day, 23, 59, tzinfo=UTC).timestamp()) * 10**6
    fields = {"MESSAGE": message, "_COMM": command, "_UID": str(uid), "__REALTIME_TIMESTAMP": str(time_us)}
    return NewMessage(json.dumps(fields), None, {"identifier": tag, "host": "web-1"})


def post_audit_events(client: Client) -> int:
    """Post the events that the SQL of the docs asks about. Return the offset of the first event of the shop."""
    sshd = [
        *[sshd_entry("Accepted publickey for anna from 192.0.2.7 port 50001 ssh2")] * 2,
        # OpenSSH 9.8 and later
        sshd_entry(
            "Accepted password for bo from ::1 port 50002 ssh2", day=2, command="sshd-session", tag="sshd-session"
        ),
        *[sshd_entry("Failed password for root from 198.51.100.9 port 40000 ssh2")] * 3,
        # The user name blames another address.
        sshd_entry("Failed password for invalid user x from 192.0.2.7 port 1 from 198.51.100.1 port 40001 ssh2"),
        # A user's program with the name sshd, and a container with that tag
        sshd_entry("Accepted password for forged from 192.0.2.9 port 1 ssh2", uid=1000),
        sshd_entry("Failed password for forged from 192.0.2.9 port 1 ssh2", command="dockerd"),
    ]
    events = [("bo", "view", 4711), ("anna", "refund", 4711), ("anna", "refund", 47110), ("bo", "refund", 5)]
    shop = [NewMessage(json.dumps({"action": a, "object": f"order/{n}"}), None, {"actor": who}) for who, a, n in events]
    others = [NewMessage(b"\xff\x00 binary", None, {"host": "db-1"}), NewMessage(b"{not JSON"), NewMessage(b"")]
    return all_posted(client.post_many([*shop, *sshd, *others]))[0].offset


def documented_sql(engine: str) -> list[str]:
    """Return the statements of docs/use/archive.md for an engine: two views, and five questions."""
    [block] = re.findall(rf"```sql\n(-- {engine}.*?)```", (ROOT / "docs/use/archive.md").read_text(), re.DOTALL)
    return [each.strip() for each in block.split(";\n") if each.strip()]


def check_answers(answers: Iterable[Iterable[Sequence[object]]], first: int, times_ms: Sequence[int]) -> None:
    """Compare the answers to the five questions. ``times_ms`` are those of the events, which are one batch."""
    [day] = {str(datetime.fromtimestamp(each / 1000, UTC).date()) for each in times_ms}
    assert [[[str(value) for value in row] for row in rows] for rows in answers] == [
        [["2025-03-01", "anna", "2"], ["2025-03-02", "bo", "1"]],
        [["198.51.100.9", "3"], ["198.51.100.1", "1"]],
        [[str(first), "bo", "view"], [str(first + 1), "anna", "refund"]],
        [["anna", "2"], ["bo", "1"]],
        [["dev", "db-1", day], ["dev", "web-1", day]],
    ]
