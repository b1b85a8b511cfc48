"""Archive file paths and footers (docs/internals/formats.md).

    log=CLUSTER-LOGID-HISTORY/day=2026-01-31/00000000000000001000.parquet

The top-level directory is derived from the log's origin, and each file is named after its first offset. LOGID and
HISTORY are random: LOGID changes on init or restore, and HISTORY whenever committed records may have been lost.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Sequence
from typing import NamedTuple

from replicad.errors import VerificationError
from replicad.log.checkpoint import Consistency, from_base64, parse_consistency, to_base64

FORMAT = 1
ERASED_FORMAT = 2  # for files with erased records
#: Holds the erasure orders (orders.py), and an empty marker for each file with erasure records, so that those can be
#: found without reading every file.
MARKERS = "_erasures/"

_PATH = re.compile(
    r"(?P<directory>log=[a-z0-9._-]+-[0-9a-f]{16}-[0-9a-f]{16})/day=(?P<day>[0-9-]{10})/(?P<first>[0-9]{20})\.parquet"
)


class FileName(NamedTuple):
    """The parsed path of an archive file. Names sort by first offset."""

    first: int
    directory: str  # log=CLUSTER-LOGID-HISTORY
    day: str  # the UTC date of its records

    @property
    def path(self) -> str:
        return f"{day_prefix(self.directory, self.day)}{self.first:020}.parquet"

    @property
    def marker_path(self) -> str:
        return f"{MARKERS}{self.path}.marker"

    @property
    def cluster(self) -> str:
        return cluster_in(self.directory)

    @property
    def log_id(self) -> int:
        _cluster, log_id, _history = self.directory.rsplit("-", 2)
        return int(log_id, 16)


def name_of(path: str) -> FileName | None:
    """Parse ``path``, or return None if it is not a valid archive file path."""
    match = _PATH.fullmatch(path)
    return FileName(int(match["first"]), match["directory"], match["day"]) if match else None


def directory_of(origin: str) -> str:
    """Return the directory name for a log's origin."""
    return f"log={origin.removeprefix('replicad/').replace('/', '-')}"


LAST_DAY_MS = 253_402_300_799_999  # the end of the year 9999, up to which dates sort as text


def day_of(time_ms: int) -> str:
    """Format a timestamp as a UTC date, YYYY-MM-DD."""
    return time.strftime("%Y-%m-%d", time.gmtime(time_ms // 1000))


class Footer(NamedTuple):
    """The metadata that allows a file's rows to be verified without any other file."""

    first: int
    root: bytes  # the log's root at the end of the file
    edge: Sequence[bytes]  # the right edge of the Merkle tree before ``first``, sufficient to extend the tree
    consistency: Consistency  # the proof from the file's end to a cosigned checkpoint
    has_erased: bool = False

    @property
    def end(self) -> int:
        """The offset after the file's last record."""
        return self.consistency.old_size

    def encode(self) -> str:
        """Serialize the footer as canonical JSON, the only form that readers accept."""
        version = ERASED_FORMAT if self.has_erased else FORMAT
        fields = {"format": version, "first": self.first, "end": self.end, "root": self.root.hex()}
        return json.dumps(fields | {"edge": list(map(to_base64, self.edge)), "checkpoint": self.consistency.text})


def parse_footer(text: bytes) -> Footer:
    """Parse a footer without verifying it. Raises VerificationError."""
    try:
        fields = json.loads(text)
        if fields["format"] not in (FORMAT, ERASED_FORMAT):
            raise VerificationError(
                "format", f"unsupported format {fields['format']!r:.20}; use a newer replicad-archive"
            )
        edge = [from_base64(encoded, "edge") for encoded in fields["edge"]]
        footer = Footer(
            int(fields["first"]),
            bytes.fromhex(fields["root"]),
            edge,
            parse_consistency(fields["checkpoint"]),
            has_erased=fields["format"] == ERASED_FORMAT,
        )
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError) as exc:
        raise VerificationError("format", "file footer is malformed") from exc
    if footer.encode().encode() != text:
        raise VerificationError("format", "file footer is not in canonical form")
    return footer


def day_prefix(directory: str, day: str) -> str:
    """Return the path prefix for one day's files."""
    return f"{directory}/day={day}/"


def cluster_in(directory: str) -> str:
    """Extract the cluster name from a directory name."""
    cluster, *_ids = directory.removeprefix("log=").rsplit("-", 2)  # cluster names can contain hyphens
    return cluster
