"""The on-disk format of a split: an immutable tantivy index that covers a range of offsets.

tantivy does not verify what it reads, so a flipped bit can silently change a count. Each split therefore contains a
manifest with the SHA-256 of every file, and its directory name contains the SHA-256 of the manifest. The manifest also
stores the log's Merkle root, which ties the split to the records that it was built from.

Hashing takes too long to precede every use. Instead, each file gets the modification time SEALED_NS once its hash is
known, and a search does not use a split in which a file that it may read has another time or size.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import sys
import unicodedata
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple, cast

from tantivy import tantivy

from replicad.config.model import SearchSettings
from replicad.config.tuning import Tuning
from replicad.errors import ReplicadError
from replicad.files import is_dir, write_new
from replicad.log.block import BLOCK_RECORDS
from replicad.query.event import time_fields_with
from replicad.text.zones import zone_fingerprints

FORMAT = 11  # splits in any other format are rebuilt
SEALED_NS = 10**18  # whole seconds, which any file system can store
FOOTER_BYTES = 4096
MAX_OPEN_SPLITS = 128  # in a search process; each costs a thread, and six memory mappings per segment
MANIFEST_NAME = "split.json"
SPLIT_NAME = re.compile(r"[0-9]{20}-[0-9]{20}-[0-9a-f]{64}")  # start, stop and the manifest's SHA-256

_UNUSED_SUFFIXES = (".store", ".fieldnorm", ".managed.json")  # for stored fields, scoring and writing


@dataclass(frozen=True, slots=True, kw_only=True)
class IndexLimits:
    """Size limits of the index. They affect the cost of a search, but never its result."""

    #: A split is full once it reaches either limit. They bound the time to rebuild it and the memory to query it.
    split_records: int = Tuning().index_split_records
    split_bytes: int = 128 << 20
    #: A batch is committed once it reaches either limit. Commits are expensive, but searches scan uncommitted records.
    batch_records: int = 1 << 16
    batch_s: float = 30.0
    #: New records are indexed once the log size reaches a multiple of this, or earlier if they are large.
    min_records: int = BLOCK_RECORDS
    #: The amount of log data that is sent to the indexing process at a time.
    step_bytes: int = 512 << 10
    #: A batch of less than this many steps is not worth starting term processes for.
    parallel_steps: int = Tuning().index_parallel_steps
    #: The words of a larger payload are not indexed, so it is a candidate for every text search.
    words_bytes: int = 2 << 20
    #: Longer field values are not indexed.
    value_chars: int = 2048


class BrokenSplit(ReplicadError):
    """A split is corrupt, missing or unreadable."""


class Split(NamedTuple):
    """What the node keeps in memory about a split."""

    path: str
    offsets: range
    arrival_times: range  # Unix milliseconds; includes the time of every record
    event_times: range
    size_bytes: int  # of the indexed records; see IndexLimits.split_bytes
    erasures: str = ""  # the chain digest of the last applied erasure order that lists one of the offsets
    has_oversized: bool = False  # see replicad.query.undecided
    has_wide: bool = False  # see Kind.WIDE


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """The content of MANIFEST_NAME. Ranges are stored as [start, stop]."""

    format: str
    root: str  # of the log at the end of the split, in hexadecimal
    offsets: list[int]
    arrival_times: list[int]
    event_times: list[int]
    size_bytes: int
    checksums: dict[str, str]  # by file name
    file_sizes: dict[str, int]
    has_oversized: bool
    has_wide: bool
    erasures: str = ""  # needed because erasure does not change the root
    zones: dict[str, str]  # the fingerprints of those that the records name

    def has_current_zones(self) -> bool:
        return self.zones.items() <= zone_fingerprints(self.zones).items()

    def split_at(self, path: Path) -> Split:
        return Split(
            str(path),
            range(*self.offsets),
            range(*self.arrival_times),
            range(*self.event_times),
            self.size_bytes,
            self.erasures,
            self.has_oversized,
            self.has_wide,
        )


def format_of(settings: SearchSettings, limits: IndexLimits) -> str:
    """Describe everything other than the records that determines a split's content."""
    # Tokenization depends on the Unicode version, so a Python upgrade can invalidate the index.
    words = unicodedata.unidata_version if settings.words else "no words"
    fields = ascii(time_fields_with(settings.event_time)) if settings.fields else "no fields"
    _, _, file_format = tantivy.__version__.rpartition(", ")  # such as "tantivy v0.27.0, index_format v7"
    return f"{FORMAT}; {file_format}; {limits.value_chars}; {words}; {fields}"


def seal(directory: Path, manifest: Manifest) -> Split:
    """Write the manifest and give the directory its final name. Raises OSError."""
    content = json.dumps(asdict(manifest)).encode()
    write_new(directory / MANIFEST_NAME, content)
    mark_sealed(directory / MANIFEST_NAME)
    start, stop = manifest.offsets
    name = f"{start:020}-{stop:020}-{hashlib.sha256(content).hexdigest()}"
    return manifest.split_at(directory.rename(directory.with_name(name)))


def read_manifest(directory: Path, expected_format: str) -> Manifest | None:
    """Return the verified manifest, or None if the split is outdated. Raises BrokenSplit or OSError."""
    _, _, checksum = directory.name.rpartition("-")
    verify_and_seal(directory / MANIFEST_NAME, checksum)
    try:
        values = json.loads((directory / MANIFEST_NAME).read_bytes())
        if values["format"] != expected_format:
            return None
        manifest = Manifest(**values)
        return manifest if manifest.has_current_zones() else None
    except (ValueError, KeyError, TypeError) as exc:  # the split may have been copied from elsewhere
        raise BrokenSplit(f"{MANIFEST_NAME} is malformed") from exc


@lru_cache(MAX_OPEN_SPLITS)  # the path contains the manifest's checksum
def file_sizes(split_path: str) -> Mapping[str, int]:
    """Return the size of each file by name. Raises BrokenSplit or OSError."""
    content = Path(split_path, MANIFEST_NAME).read_bytes()
    if not split_path.endswith(hashlib.sha256(content).hexdigest()):
        raise BrokenSplit(f"SHA-256 mismatch in {MANIFEST_NAME}")
    return cast(dict[str, int], json.loads(content)["file_sizes"])


def check_unmodified(split: Split) -> None:
    """Raise BrokenSplit if a file that affects results has been written, replaced or deleted since it was hashed."""
    try:
        directory = os.open(split.path, os.O_RDONLY)  # this precedes every lookup, so resolve the path only once
        try:
            for name, size_bytes in file_sizes(split.path).items():
                if not name.endswith(_UNUSED_SUFFIXES):
                    status = os.stat(name, dir_fd=directory)
                    if status.st_size != size_bytes or status.st_mtime_ns != SEALED_NS:
                        raise BrokenSplit(f"{name} has been modified")
        finally:
            os.close(directory)
    except OSError as exc:
        raise BrokenSplit(str(exc)) from exc


def prefetch_footers(split: Split) -> None:
    """Start reading the end of each file, where tantivy begins. Its page fault would read far more. Raises OSError."""
    if sys.platform != "linux":
        return
    for name, size_bytes in file_sizes(split.path).items():
        with open(f"{split.path}/{name}", "rb", buffering=0) as file:  # noqa: PTH123 - a Path is slower
            os.posix_fadvise(file.fileno(), max(0, size_bytes - FOOTER_BYTES), 0, os.POSIX_FADV_WILLNEED)


def mark_sealed(path: Path) -> None:
    os.utime(path, ns=(SEALED_NS, SEALED_NS))


def verify_and_seal(path: Path, checksum: str) -> None:
    """Like :func:`verify_file`, and make the file usable again if it was only touched or copied."""
    modified_ns = path.stat().st_mtime_ns
    verify_file(path, checksum)
    if modified_ns != SEALED_NS and path.stat().st_mtime_ns == modified_ns:
        mark_sealed(path)


def verify_file(path: Path, checksum: str) -> None:
    """Raise BrokenSplit or OSError unless the file has this SHA-256."""
    if checksum_of(path) != checksum:
        raise BrokenSplit(f"SHA-256 mismatch in {path.name}")


def checksum_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def disk_bytes(path: Path) -> int:
    """Return the size of a file or split, or 0 if it has been deleted."""
    try:
        files = list(path.iterdir()) if is_dir(path) else [path]
        return sum(file.stat().st_size for file in files)
    except FileNotFoundError:
        return 0


def delete(path: Path) -> None:
    """Delete a file or split if it exists. Raises OSError."""
    with suppress(FileNotFoundError):
        if path.is_symlink() or not is_dir(path):
            path.unlink()
            return
        # Rename it first, so that an interrupted deletion is not reported as corruption. That can fail on a full disk.
        with suppress(OSError):
            path = path.rename(path.with_suffix(".deleted"))
        shutil.rmtree(path)
