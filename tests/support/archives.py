"""Helpers for archive tests: build and tamper with archive files offline, or run the archiver against a cluster."""

from __future__ import annotations

import json
import re
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path
from typing import Any, BinaryIO

import pytest

pytest.importorskip("pyarrow", reason="requires the `archive` extra")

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
from replicad.archive.writing import write_erased
from replicad.client import Client, NewMessage
from replicad.dev import DevCluster
from replicad.errors import ColdFileError
from replicad.log.body import decode_records, encode_records
from replicad.log.checkpoint import Checkpoint, Consistency, cosigner_key, origin_of
from replicad.log.erasure import Order, Orders, make_order
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.log.policy import parse_policy, policy_text
from replicad.log.position import COMMIT, Position
from replicad.log.tree import Hashes, consistency_proof, edge_of, leaf_hashes, root_at, subtree_root
from replicad.progress import Progress, ignore_progress
from tests.support.builders import CLUSTER, NODES, LogBuilder, signer
from tests.support.commandline import CommandLine, CommandResult
from tests.support.erasure import KEY, erase_records
from tests.support.programs import ROOT
from tests.support.results import all_posted
from tests.support.waiting import PATIENCE_S
from tests.unit.ansible.collection import plugin

ORIGIN = origin_of(CLUSTER, 1, "a" * 16)
VOTERS = NODES[:3]
COSIGNED_S = 1_800_000_000


def policy_for(origin: str = ORIGIN, generation: int = 1) -> str:
    keys = {node: [signer(node, generation).verifier] for node in VOTERS}
    return policy_text(origin, CLUSTER, keys, cosigners=2)


def trusting(origin: str = ORIGIN, generation: int = 1) -> list[Callable[[Checkpoint], Any]]:
    """Return verification policies that trust the test keys of this generation for ``origin``."""
    return [lambda _: parse_policy(policy_for(origin, generation))]


def _hashes(log: LogBuilder) -> Hashes:
    leaves = leaf_hashes(leaf for append in log.appends for leaf in decode_records(append.batch.body).leaves)
    return lambda level, index: subtree_root(leaves[index << level : (index + 1) << level])


def checkpoint_of(
    log: LogBuilder, origin: str = ORIGIN, cosigners: Sequence[str] = VOTERS, time_s: int = COSIGNED_S
) -> Checkpoint:
    checkpoint = Checkpoint(origin, log.size, log.tree.root())
    keys = [signer(node, log.generation) for node in cosigners]
    signature = checkpoint.sign(keys[0].verifier.public_key, keys[0].sign)
    cosignatures = [checkpoint.cosign(cosigner_key(CLUSTER, key.verifier), key.sign, time_s=time_s) for key in keys]
    return checkpoint.with_signatures([signature, *cosignatures])


def write_file(
    root: Path,
    log: LogBuilder,
    first: int,
    end: int = 0,
    *,
    origin: str = ORIGIN,
    cosigners: Sequence[str] = VOTERS,
    time_s: int = COSIGNED_S,
    group_records: int = parquet.GROUP_RECORDS,
    chunk_bytes: int = parquet.CHUNK_BYTES,
) -> ManifestEntry:
    """Archive the batches from ``first`` to ``end`` (default: the log size), with a checkpoint of the entire log."""
    end = end or log.size
    hashes = _hashes(log)
    content = BytesIO()
    batches = [append.batch for append in log.appends if first <= append.batch.first_offset < end]
    writer = parquet.FileWriter(content, CLUSTER, group_records=group_records, chunk_bytes=chunk_bytes)
    for batch in batches:
        writer.add(batch)
    consistency = Consistency(
        end, consistency_proof(hashes, end, log.size), checkpoint_of(log, origin, cosigners, time_s)
    )
    writer.finish(Footer(first, root_at(hashes, end), edge_of(hashes, first), consistency))
    name = FileName(first, directory_of(origin), day_of(batches[0].time_ms))
    (root / name.path).parent.mkdir(parents=True, exist_ok=True)
    (root / name.path).write_bytes(content.getvalue())
    return ManifestEntry(name, sha256_of(content), end)


def add_position(log: LogBuilder, entry: ManifestEntry, *, name: str = "archive") -> None:
    """Append the archiver's position record for a file that extends to the end of the log."""
    log.add_messages(Position(name, log.size, COMMIT, ORIGIN, log.size, "", 1, entry.encode()).message())


class WatchedDirectory(Directory):
    """Tracks which files are listed and opened. Paths in ``cold`` are unreadable, as in the GLACIER storage class."""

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
            raise ColdFileError("file is in cold storage")
        with super().open(path, version) as file:
            yield file


def restore(root: Path, out: Path, options: VerifyOptions, *, log: str | None = None, unproved: bool = False) -> None:
    """Convert the archive in ``root`` to the backup file ``out``."""
    reader = ArchiveReader(Directory(root), replace(options, cluster=CLUSTER))
    archive, history = history_to_restore(reader, log=log, unproved=unproved)
    keys = BatchKeys(CLUSTER, [signer(node).verifier for node in NODES])
    book = reader.order_book(CLUSTER, print)
    write_backup(reader.target, archive, history, out, keys=keys, book=book, progress=ignore_progress)


def copy_to_origin(root: Path, file: Path, origin: str) -> Path:
    """Copy an archive file and attribute it to another origin, which an attacker can do without a key."""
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
    """Rewrite an archive file, letting ``change`` modify its rows in place. The footer is preserved."""
    file = pq.ParquetFile(path)
    table = file.read()
    footer = file.metadata.metadata
    rows = table.to_pylist()
    change(rows)
    path.unlink()
    with pq.ParquetWriter(path, parquet.SCHEMA, **parquet.OPTIONS | options) as writer:
        writer.write_table(table.from_pylist(rows, parquet.SCHEMA))
        writer.add_key_value_metadata(footer)


# --- Helpers that use a cluster ---


def archive_program(cluster: DevCluster | None, cwd: Path, env: Mapping[str, str] | None = None) -> CommandLine:
    cluster_env = cluster.client_env() if cluster else {}
    return CommandLine({**cluster_env, **(env or {})}, cwd=cwd, module="replicad.cli.archive")


def archive_module(directory: Path, action: str, *, check_mode: bool = False, **options: Any) -> dict[str, Any]:
    """Run the Ansible module as its action plugin does, with ``directory`` as the host's root. Raises ModuleError."""
    module = plugin("modules.archive")
    hosts = plugin("module_utils.host")
    (directory / "run").mkdir(exist_ok=True)
    options = {name: spec.get("default") for name, spec in module.OPTIONS.items()} | options
    variables = {"PATH": str(Path(sys.executable).parent), **(options["variables"] or {})}
    options.update(action=action, variables=json.dumps(variables))
    while True:
        try:
            return dict(module.archive(hosts.Host(root=directory, check_mode=check_mode), **options))
        except hosts.StillWaiting as waiting:
            options["resume"] = waiting.state


def succeeds_with_note(program: CommandLine, note: str, *arguments: str) -> CommandResult:
    """Run a command with JSON output, and assert that it succeeds and prints ``note`` to standard error."""
    ran = program.run(*arguments, "--output=json")
    assert (ran.code, note in ran.err) == (0, True), ran
    return ran


class ArchiverRound:
    """Runs one round of a new archiver in this process and collects its reports."""

    def __init__(self, client: Client, target: Target, keys: Sequence[str] = (KEY.public,)) -> None:
        self.are_new = list[bool]()  # one entry per recorded file
        self.warnings = ""
        archiver = Archiver(
            client, target, "archive", self, configured=lambda cluster: OrderBook(ErasureKeys(cluster, keys))
        )
        archiver.prepare()
        archiver.update_orders()
        archiver.run_round(lambda consumer: bool(consumer.lag))

    def on_maintenance(self, progress: Progress) -> None:
        pass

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
    offsets: list[int] = []
    for file in directory.glob("log=*/*/*.parquet"):
        table = pq.ParquetFile(file).read(["log_offset"])
        offsets += table["log_offset"].to_pylist()
    return sorted(offsets)


def unpacked(directory: Path) -> bytes:
    """Return the salts, headers and payloads in every Parquet file under ``directory``, whatever its name."""
    values = []
    for file in directory.rglob("*"):
        if file.is_file() and file.read_bytes().startswith(b"PAR1"):
            for row in pq.ParquetFile(file).read(["salt", "headers", "text", "data"]).to_pylist():
                values += [row["salt"], repr(row).encode()]
    return b"".join(values)


def erase_on_nodes(cluster: DevCluster, client: Client, offset: int) -> Order:
    """Erase a record with KEY, and wait until the nodes have finished."""
    records = client.list(offset, before_offset=offset + 1, level="linearizable")
    return erase_records(cluster, records, reason="request 17")


def blank(root: Path, file: Path, offset: int) -> None:
    """Erase a record as an attacker would: exactly like the archiver, but with no order, and even a system record."""
    name = name_of(str(file.relative_to(root)))
    assert name
    reader = parquet.FileReader(BytesIO(file.read_bytes()), name)
    orders = Orders([make_order([(offset, batch.head.time_ms) for batch in reader.batches()], by="x", reason="x")])
    file.unlink()
    with file.open("w+b") as content, pytest.MonkeyPatch.context() as patch:
        patch.setattr("replicad.log.erasure.is_erasable", lambda _: True)
        write_erased(reader, name, orders, content)


def restore_all_nodes(cluster: DevCluster, backup: Path, *options: str) -> None:
    """Wipe the stopped nodes, restore them from ``backup`` and start them."""
    if not any(option.startswith("--orders") for option in options):
        options = (*options, "--no-orders")
    log_id_option: list[str] = []  # the first restore generates the log ID, and the others must reuse it
    for node in cluster.nodes:
        shutil.rmtree(node.data_dir, ignore_errors=True)
        ran = CommandLine({}).run(
            "restore", str(backup), f"--config={node.config_file}", "--yes", "--output=json", *options, *log_id_option
        )
        assert ran.code == 0, ran
        log_id_option = ["--log-id", ran.objects[0]["log_id"]]
    cluster.start(timeout_s=PATIENCE_S)


def sshd_entry(message: str, *, day: int = 1, command: str = "sshd", tag: str = "sshd", uid: int = 0) -> NewMessage:
    """Return a journal entry from the last minute of a day in March 2025."""
    time_us = int(datetime(2025, 3, day, 23, 59, tzinfo=UTC).timestamp()) * 10**6
    fields = {"MESSAGE": message, "_COMM": command, "_UID": str(uid), "__REALTIME_TIMESTAMP": str(time_us)}
    return NewMessage(json.dumps(fields), None, {"identifier": tag, "host": "web-1"})


def post_audit_events(client: Client) -> int:
    """Post sample events for the documented SQL queries. Return the offset of the first shop event."""
    sshd = [
        *[sshd_entry("Accepted publickey for anna from 192.0.2.7 port 50001 ssh2")] * 2,
        # OpenSSH 9.8 and later
        sshd_entry(
            "Accepted password for bo from ::1 port 50002 ssh2", day=2, command="sshd-session", tag="sshd-session"
        ),
        *[sshd_entry("Failed password for root from 198.51.100.9 port 40000 ssh2")] * 3,
        # The user name is crafted to implicate another address.
        sshd_entry("Failed password for invalid user x from 192.0.2.7 port 1 from 198.51.100.1 port 40001 ssh2"),
        # Forgeries from an unprivileged program named sshd and from a container tagged sshd
        sshd_entry("Accepted password for forged from 192.0.2.9 port 1 ssh2", uid=1000),
        sshd_entry("Failed password for forged from 192.0.2.9 port 1 ssh2", command="dockerd"),
    ]
    events = [("bo", "view", 4711), ("anna", "refund", 4711), ("anna", "refund", 47110), ("bo", "refund", 5)]
    shop = [
        NewMessage(json.dumps({"action": action, "object": f"order/{order}"}), None, {"actor": actor})
        for actor, action, order in events
    ]
    others = [NewMessage(b"\xff\x00 binary", None, {"host": "db-1"}), NewMessage(b"{not JSON"), NewMessage(b"")]
    return all_posted(client.post_many([*shop, *sshd, *others]))[0].offset


def documented_sql(engine: str) -> list[str]:
    """Return the SQL statements for ``engine`` from docs/use/archive.md: two views and five queries."""
    page = (ROOT / "docs/use/archive.md").read_text()
    [block] = re.findall(rf"```sql\n(-- {engine}.*?)```", page, re.DOTALL)
    return [statement.strip() for statement in block.split(";\n") if statement.strip()]


def check_query_results(results: Iterable[Iterable[Sequence[object]]], first: int, times_ms: Sequence[int]) -> None:
    """Check the results of the five queries. ``times_ms`` holds the timestamps of the events, which form one batch."""
    [day] = {str(datetime.fromtimestamp(time_ms / 1000, UTC).date()) for time_ms in times_ms}
    assert [[[str(value) for value in row] for row in rows] for rows in results] == [
        [["2025-03-01", "anna", "2"], ["2025-03-02", "bo", "1"]],
        [["198.51.100.9", "3"], ["198.51.100.1", "1"]],
        [[str(first), "bo", "view"], [str(first + 1), "anna", "refund"]],
        [["anna", "2"], ["bo", "1"]],
        [["dev", "db-1", day], ["dev", "web-1", day]],
    ]
