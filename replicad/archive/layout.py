"""The paths of an archive's files, and their footers (docs/understand/formats.md)."""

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
    r"(?P<folder>log=[a-z0-9._-]+-[0-9a-f]{16}-[0-9a-f]{16})/day=(?P<day>[0-9-]{10})/(?P<first>[0-9]{20})\.parquet"
)


class FileName(NamedTuple):
    """The place of a file in an archive. Names sort by their first offset."""

    first: int
    folder: str  # log=CLUSTER-LOGID-HISTORY
    day: str  # of its records, in UTC

    @property
    def path(self) -> str:
        return f"{day_prefix(self.folder, self.day)}{self.first:020}.parquet"

    @property
    def cluster(self) -> str:
        return cluster_in(self.folder)

    @property
    def log_id(self) -> int:
        return int(self.folder.rsplit("-", 2)[1], 16)


def name_of(path: str) -> FileName | None:
    """Return the name with this path; None if no file of an archive has it."""
    found = _PATH.fullmatch(path)
    return FileName(int(found["first"]), found["folder"], found["day"]) if found else None


def folder_of(origin: str) -> str:
    """Return the folder of a log."""
    return f"log={origin.removeprefix('replicad/').replace('/', '-')}"


def day_of(time_ms: int) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(time_ms // 1000))


class Footer(NamedTuple):
    """What a file needs besides its rows to be verified alone."""

    first: int
    root: bytes  # of the log up to the file's end
    edge: Sequence[bytes]  # of the tree before ``first``
    consistency: Consistency  # from the file's end to a cosigned checkpoint

    @property
    def end(self) -> int:
        return self.consistency.old_size

    def encode(self) -> str:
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
        edge = [from_base64(each, "edge") for each in fields["edge"]]
        footer = Footer(
            int(fields["first"]), bytes.fromhex(fields["root"]), edge, parse_consistency(fields["checkpoint"])
        )
    except (ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError) as exc:
        raise VerificationError("format", "its footer is malformed") from exc
    if footer.encode().encode() != text:
        raise VerificationError("format", "its footer is not in canonical form")
    return footer


def day_prefix(folder: str, day: str) -> str:
    """Return the beginning of the paths of one day."""
    return f"{folder}/day={day}/"


def cluster_in(folder: str) -> str:
    """Return the cluster that a folder names."""
    return folder.removeprefix("log=").rsplit("-", 2)[0]
