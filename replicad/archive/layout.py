"""The paths of an archive's files, and their footers (docs/understand/formats.md).

    log=CLUSTER-LOGID-HISTORY/day=2026-01-31/00000000000000001000.parquet

The first directory is the *origin* of the log, its name in checkpoints. The file is named by its first offset.

A *checkpoint* is a size and Merkle root of the log that the nodes have signed. LOGID and HISTORY are random. The first
is new after init or restore, the second whenever committed records may be lost.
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

_PATH = re.compile(
    r"(?P<directory>log=[a-z0-9._-]+-[0-9a-f]{16}-[0-9a-f]{16})/day=(?P<day>[0-9-]{10})/(?P<first>[0-9]{20})\.parquet"
)


class FileName(NamedTuple):
    """The place of a file in an archive. Names sort by their first offset."""

    first: int
    directory: str  # log=CLUSTER-LOGID-HISTORY
    day: str  # of its records, in UTC

    @property
    def path(self) -> str:
        return f"{day_prefix(self.directory, self.day)}{self.first:020}.parquet"

    @property
    def cluster(self) -> str:
        return cluster_in(self.directory)

    @property
    def log_id(self) -> int:
        _cluster, log_id, _history = self.directory.rsplit("-", 2)
        return int(log_id, 16)


def name_of(path: str) -> FileName | None:
    """Return the name with this path; None if no file of an archive has it."""
    match = _PATH.fullmatch(path)
    return FileName(int(match["first"]), match["directory"], match["day"]) if match else None


def directory_of(origin: str) -> str:
    """Return the directory of a log."""
    return f"log={origin.removeprefix('replicad/').replace('/', '-')}"


def day_of(time_ms: int) -> str:
    """Return the day in UTC, as YYYY-MM-DD."""
    return time.strftime("%Y-%m-%d", time.gmtime(time_ms // 1000))


class Footer(NamedTuple):
    """What a file needs besides its rows to be verified alone."""

    first: int
    root: bytes  # of the log up to the file's end
    edge: Sequence[bytes]  # the right edge of the Merkle tree before ``first``: enough to continue that tree
    consistency: Consistency  # the proof from the file's end to a cosigned checkpoint

    @property
    def end(self) -> int:
        """The offset after the file's last record."""
        return self.consistency.old_size

    def encode(self) -> str:
        """Return the footer as JSON. No other spelling of it is accepted."""
        fields = {"format": FORMAT, "first": self.first, "end": self.end, "root": self.root.hex()}
        return json.dumps(fields | {"edge": list(map(to_base64, self.edge)), "checkpoint": self.consistency.text})


def parse_footer(text: bytes) -> Footer:
    """Parse a footer, without verifying it. Raises VerificationError."""
    try:
        fields = json.loads(text)
        if fields["format"] != FORMAT:
            raise VerificationError(
                "format", f"it has the format {fields['format']!r:.20}; use a newer replicad-archive"
            )
        edge = [from_base64(encoded, "edge") for encoded in fields["edge"]]
        footer = Footer(
            int(fields["first"]), bytes.fromhex(fields["root"]), edge, parse_consistency(fields["checkpoint"])
        )
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError) as exc:
        raise VerificationError("format", "its footer is malformed") from exc
    if footer.encode().encode() != text:
        raise VerificationError("format", "its footer is not in canonical form")
    return footer


def day_prefix(directory: str, day: str) -> str:
    """Return the beginning of the paths of one day."""
    return f"{directory}/day={day}/"


def cluster_in(directory: str) -> str:
    """Return the cluster that a directory names."""
    cluster, *_ids = directory.removeprefix("log=").rsplit("-", 2)  # the name of a cluster can have hyphens
    return cluster
