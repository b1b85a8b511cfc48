"""Find the end of the history that a cluster used last, reading only the newest files (``restore --newest``).

Size, time and epoch do not identify that history: a restore can abandon a longer one, and hosts that were presumed lost
can keep extending theirs. The order of the operator's policies does, because each policy names an origin.

``promote --accept-data-loss`` starts a new origin, but keeps the log ID and the keys. The newest policy therefore also
verifies the other origins of its log, and the one that began last wins. Any other unknown origin is never restored, but
it stops the restore if it may be newer.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from replicad.archive.keys import has_stored_keys
from replicad.archive.layout import FileName, directory_of
from replicad.archive.model import Archive, ArchiveFile, try_verify_checkpoint
from replicad.archive.reading import ArchiveReader
from replicad.archive.restore import unusable_error
from replicad.errors import CommandRejected, ExitCode, VerificationError
from replicad.log.checkpoint import Checkpoint
from replicad.log.policy import Policy, parse_policy, with_origin


class AcceptingPolicy(NamedTuple):
    """The policy that verifies a checkpoint. The field names are part of the JSON output."""

    policy: str
    policy_index: int
    retired_keys: bool  # the newest policy's keys do not verify the checkpoint


class PolicySeries:
    """The texts of a cluster's policies, oldest first. There must be at least one."""

    def __init__(self, texts: Sequence[str]) -> None:
        self._texts = texts
        origins = [key.name for text in reversed(texts) for key in parse_policy(text).logs]
        self.directories = list(dict.fromkeys(map(directory_of, origins)))  # newest first

    def is_of_newest_log(self, directory: str) -> bool:
        """Return whether the directory has the same log ID as the newest policy."""
        return directory.rpartition("-")[0] == self.directories[0].rpartition("-")[0]

    def newest_for(self, checkpoint: Checkpoint) -> Policy:
        """Return the newest policy, adapted to the checkpoint's origin if a promotion may have started it."""
        return parse_policy(self._newest_text(checkpoint.origin))

    def _newest_text(self, origin: str) -> str:
        newest = self._texts[-1]
        return with_origin(newest, origin) if self.is_of_newest_log(directory_of(origin)) else newest

    def accepting(self, checkpoint: Checkpoint) -> AcceptingPolicy:
        """Return the newest policy that accepts the checkpoint. Raises VerificationError."""

        def accepts(text: str) -> bool:
            cosigned, _ = try_verify_checkpoint(checkpoint, [lambda _: parse_policy(text)])
            return cosigned is not None

        has_current_keys = accepts(with_origin(self._texts[-1], checkpoint.origin))
        texts = [*self._texts[:-1], self._newest_text(checkpoint.origin)]
        for index in reversed(range(len(texts))):
            if accepts(texts[index]):
                return AcceptingPolicy(texts[index], index, retired_keys=not has_current_keys)
        raise VerificationError("unproved", "no policy accepts the newest file; add its policy with --policy FILE")


def newest_file(reader: ArchiveReader, series: PolicySeries) -> ArchiveFile | None:
    """Return the last file of the newest history, or None if the archiver has started but has not written a file yet.

    Raises:
        CommandRejected: TARGET is not this cluster's archive.
        VerificationError, TargetError: There may be newer records, but they are unverified, corrupt or unreadable.
    """
    names: defaultdict[str, list[FileName]] = defaultdict(list)  # by directory, oldest first
    for name in reader.listing.names:
        if name.cluster == reader.options.cluster:
            names[name.directory].append(name)
    last = None
    for directory in series.directories:
        last = _verified_end(reader, names.get(directory, []))
        if last:
            break
    # A history that precedes this one is older. Its files may be in cold storage, so do not read them.
    chosen = names[last.name.directory] if last else []
    unknown = [other for other in names if other not in series.directories and not _precedes(names[other], chosen)]
    unverified = []
    for directory in unknown:
        # Only a promoted history can be verified. Of any other, the last file is enough to tell whether it is newer.
        may_be_promoted = series.is_of_newest_log(directory)
        tail = _read_tail(reader, names[directory], until_verified=may_be_promoted)
        if not any(file.cosigned for file in tail.files):
            unverified.append(tail)
        elif last is None or _began_s(reader, directory) >= _began_s(reader, last.name.directory):
            last = _verified_end(reader, names[directory])
    for tail in unverified:
        _require_older(reader, tail, last)
    if last is None:
        _require_set_up(reader)
    return last


def _precedes(names: Sequence[FileName], later: Sequence[FileName]) -> bool:
    """Return whether both the days and the offsets of one directory's files show that it precedes another."""
    if not later:
        return False
    has_ended = max(name.day for name in names) < min(name.day for name in later)
    return has_ended and names[0].first <= later[0].first


def _read_tail(reader: ArchiveReader, names: Sequence[FileName], *, until_verified: bool) -> Archive:
    """Read a directory's files backward, up to one that is intact and, if requested, verified."""
    tail = []
    for name in reversed(names):
        tail.append(name)
        if any(file.cosigned or not until_verified for file in reader.read([name]).files):
            break
    return reader.read(tail)


def _verified_end(reader: ArchiveReader, names: Sequence[FileName]) -> ArchiveFile | None:
    """Return a directory's last file, if it has any. Raises VerificationError or TargetError unless it is verified."""
    tail = _read_tail(reader, names, until_verified=True)
    rejections = {file.name: file.rejection for file in tail.files if not file.cosigned}
    bad = min([*rejections, *(entry.name for entry in tail.unusable)], default=None)
    if bad is None:
        return tail.files[-1] if tail.files else None
    omit = f", or give up the records from there onward with --before {bad.first}" if bad.first else ""
    if bad not in rejections:
        raise unusable_error(tail, bad, f"put back an intact, readable copy{omit}")
    text = f"the records from offset {bad.first} onward in {bad.directory} are not verified ({rejections[bad]})"
    raise VerificationError("unproved", f"{text}; add their policy with --policy FILE{omit}")


def _began_s(reader: ArchiveReader, directory: str) -> int:
    """Return when the first verified file in a directory was cosigned. Its records can predate the origin."""
    names = [name for name in reader.listing.names if name.directory == directory]
    first = next(file.cosigned for name in names for file in reader.read([name]).files if file.cosigned)
    return min(first.cosigners.values(), default=0)


def _require_older(reader: ArchiveReader, tail: Archive, last: ArchiveFile | None) -> None:
    """Raise VerificationError unless the unverified history that ends in ``tail`` is older than that of ``last``."""
    if not (tail.files or tail.unusable):  # its files were deleted from a bucket
        return
    directory = max(tail.entries).directory
    if last and tail.files:
        chosen = last.name.directory
        end = tail.files[-1]
        ended_s = max([end.time_ms // 1000, *end.consistency.checkpoint.cosignature_times_s])  # either may be wrong
        has_ended = not tail.unusable and ended_s <= _began_s(reader, chosen)
        if has_ended or _continues(reader, chosen, earlier=directory):
            return
    raise VerificationError(
        "origin",
        f"{directory} may contain the cluster's newest records, but no policy verifies it; add its policy with "
        "--policy FILE, or move that folder out of the archive if it is forged or was abandoned",
    )


def _continues(reader: ArchiveReader, directory: str, *, earlier: str) -> bool:
    """Return whether the first file in ``directory`` continues from a file in ``earlier``."""
    first = min(name for name in reader.listing.names if name.directory == directory)
    before = [name for name in reader.listing.names if name.directory == earlier and name.first < first.first]
    junction = reader.read([*before[-1:], first])
    return any(junction.before(file) for file in junction.files)


def _require_set_up(reader: ArchiveReader) -> None:
    """Raise CommandRejected unless the lack of files means that the archive is new."""
    options = reader.options
    if not has_stored_keys(reader.target, options.cluster) or options.before_offset is not None:
        below = "" if options.before_offset is None else f" below offset {options.before_offset}"
        raise CommandRejected(
            f"{reader.target} contains no files of cluster {options.cluster}{below}",
            remedy="check the location, and that its disk is mounted",
            exit_code=ExitCode.USAGE,
        )
