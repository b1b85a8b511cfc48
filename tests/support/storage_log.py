"""Generate valid logs for storage tests, with batches sealed and signed just as a master would."""

from __future__ import annotations

import random
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from replicad.log.batch import Append
from replicad.log.keyring import Keyring, TrustedKey
from replicad.log.limits import MAX_INT64
from replicad.log.record import Messages, encode_headers
from replicad.log.seal import Part, Sealer
from replicad.log.tree import Tree
from replicad.storage.sqlite.ids.schedule import Schedule
from replicad.storage.store import Corruption, RepairableStore, ScrubStep

CLUSTER = "test"
NODE = "node-1"
#: An ID index schedule with 128 records per round and 384 per generation.
SMALL_SCHEDULE = Schedule(buckets=32, generation_rounds=3)


class KeyPair:
    """A deterministic Ed25519 key pair that can both sign and verify."""

    def __init__(self, seed: int = 1) -> None:
        self._private = Ed25519PrivateKey.from_private_bytes(bytes([seed]) * 32)

    @property
    def keyring(self) -> Keyring:
        """Return a keyring with this key for NODE."""
        return Keyring({NODE: [TrustedKey("0c0ffee0", self)]})

    @property
    def key_id(self) -> str:
        return "0c0ffee0"

    def sign(self, statement: bytes) -> bytes:
        return self._private.sign(statement)

    def verify(self, signature: bytes, statement: bytes) -> bool:
        try:
            self._private.public_key().verify(signature, statement)
        except InvalidSignature:
            return False
        return True


class LogMaker:
    """Generates consecutive appends for a log. The same seed always produces the same log."""

    def __init__(self, seed: int = 0, *, cluster: str = CLUSTER, signer: str = NODE, prefix: str = "id") -> None:
        self.key = KeyPair()
        self.tree = Tree()
        self.epoch = 1
        self.time_ms = 1_700_000_000_000
        self.prefix = prefix
        rng = random.Random(seed)
        self._random_bytes = rng.randbytes
        self._sealer = Sealer(cluster, signer, self.key.sign, rng.randbytes)

    @property
    def size(self) -> int:
        return self.tree.size

    def append(
        self,
        count: int = 1,
        *,
        ids: Sequence[str] | None = None,
        payload_bytes: int = 20,
        with_headers: bool = False,
    ) -> Append:
        """Return the next batch of ``count`` records, timestamped one millisecond after the previous batch."""
        if ids is None:
            ids = [f"{self.prefix}-{offset:09}" for offset in range(self.size, self.size + count)]
        payloads = [self._random_bytes(payload_bytes) for _ in ids]
        headers = [encode_headers({"k": message_id}) for message_id in ids] if with_headers else []
        messages = Messages(ids, payloads, headers, size_bytes=sum(map(len, payloads)) + sum(map(len, headers)))
        return self.append_messages(messages)

    def append_messages(self, messages: Messages) -> Append:
        self.time_ms += 1
        return self._sealer.seal([Part(messages, "anonymous")], tree=self.tree, epoch=self.epoch, time_ms=self.time_ms)

    def appends(self, *counts: int) -> list[Append]:
        return [self.append(count) for count in counts]

    def rewind(self, tree: Tree) -> None:
        """Continue from an earlier state of the log, as after a truncation."""
        self.tree = tree.copy()


def scrub_until(store: RepairableStore, tree: Tree, *, until: int, max_bytes: int = MAX_INT64) -> ScrubStep:
    """Scrub from ``tree.size`` up to ``until`` or the first fault, and return the last step."""
    step = ScrubStep(tree, 0, None)
    while step.fault is None and step.tree.size < until:  # a step checks only about RANGE_RECORDS records
        step = store.scrub_step(step.tree, until=until, max_bytes=max_bytes)
    return step


def duplicates_in(store: RepairableStore) -> list[Corruption]:
    return [duplicate for step in store.duplicate_ids() for duplicate in step.duplicates]


def repair_ids(store: RepairableStore) -> int:
    """Rebuild all corrupt ID index buckets as a node would, and return how many were rebuilt."""
    rebuilt: set[int] = set()
    while True:
        repair = store.id_repair()
        while repair.step():
            pass
        if not repair.rows:
            return len(rebuilt)
        assert rebuilt.isdisjoint(repair.rows)
        repair.write()
        rebuilt.update(repair.rows)


@contextmanager
def external_reader(data_dir: Path) -> Iterator[int]:
    """Hold a read transaction on the log from another process, and yield that process's PID."""
    code = """import sqlite3, sys
connection = sqlite3.connect(f"file:{sys.argv[1]}/log.db?mode=ro", uri=True, isolation_level=None)
connection.execute("BEGIN")
print(connection.execute("SELECT count(*) FROM ids").fetchone(), flush=True)
sys.stdin.read()"""
    command = [sys.executable, "-c", code, str(data_dir)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reader:
        assert reader.stdout is not None
        assert reader.stdout.readline()
        yield reader.pid
