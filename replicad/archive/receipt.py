"""Make the receipt of one record from the archive, without a cluster.

A *receipt* is a record's Merkle leaf, the hashes that lead from it to a root, and a signed checkpoint with that root. A
*policy* has the public keys that the user trusts.

The record's own file is enough: its footer has the tree's edge before it, and the proof from its end to a checkpoint.
If the policy does not accept that checkpoint, because keys have changed since, the receipt gets that of a later file.

The *edge* of a Merkle tree is its rightmost hashes, which are enough to append to it. A *history* is a chain of files
in which each continues the one before. In the name ``_ids_with_key``, a *key* is the id that a log shipper gave to an
event.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from typing import NamedTuple

from replicad.archive import parquet
from replicad.archive.layout import FileName
from replicad.archive.model import judge_checkpoint
from replicad.archive.reading import ArchiveReader
from replicad.archive.target import Target
from replicad.errors import CommandRejected, ExitCode, TargetError, UnreadableFileError, VerificationError
from replicad.log.body import encode_records
from replicad.log.checkpoint import Consistency
from replicad.log.receipt import RecordProof
from replicad.log.record import Records
from replicad.log.source_ids import NAMED_IDS, stored_as_text
from replicad.log.streams import ID_HAS_STREAM, stream_of
from replicad.log.tree import Hashes, hashes_after, inclusion_beyond, leaf_hashes
from replicad.wire.records import Record, body_records


class _Version(NamedTuple):
    """One version of a file. Only a bucket can have several."""

    name: FileName
    version: str


class _Match(NamedTuple):
    """A record in a file that agrees with its own footer."""

    file: _Version
    offset: int
    records: Records  # only this one
    consistency: Consistency


def receipt_of(
    reader: ArchiveReader, id_or_offset: str | int, warn: Callable[[str], None]
) -> tuple[RecordProof, Record]:
    """Return the proof of the record with this id, or at this offset, and the record.

    With policies, only a record that one of them proves counts. ``warn`` gets each file that could not be searched.

    Raises:
        CommandRejected: the archive has no such record, or several.
        VerificationError, TargetError: it is not proved, or may be in a file that is damaged or cannot be read.
    """
    failures: list[VerificationError | TargetError] = []
    # The key is the leaf and the name of the log, so that copies of one record count once.
    proved: dict[tuple[bytes, str], tuple[RecordProof, _Match]] = {}
    for file in _candidates(reader, id_or_offset):
        try:
            for match in _matches(reader.target, file, id_or_offset):
                proof = _prove(reader, match)
                proved.setdefault((proof.leaf, proof.checkpoint.origin), (proof, match))
        except VerificationError as error:
            failures.append(VerificationError(error.check, f"{file.name.path}: {error}"))
        except UnreadableFileError as error:
            failures.append(TargetError(f"{file.name.path}: {error}"))
    for failure in failures:
        warn(f"left out: {failure}")
    if failures and not proved:
        raise failures[0]
    if not proved:
        raise _not_found(reader, id_or_offset)
    if len(proved) > 1:
        places = ", ".join(f"offset {match.offset} of {match.file.name.directory}" for _, match in proved.values())
        remedy = "give --offset, or the --policy of only one log"
        raise CommandRejected(f"several records match: {places}", remedy=remedy, exit_code=ExitCode.USAGE)
    [(proof, match)] = proved.values()
    [record] = body_records(encode_records(match.records.cut(0, 1)), proof.checkpoint.size)
    return proof, record


def _not_found(reader: ArchiveReader, id_or_offset: str | int) -> CommandRejected:
    """Return the error for a record that no file has. It names the records that a source has sent with that id."""
    if isinstance(id_or_offset, str) and (record_ids := _ids_with_key(reader, id_or_offset)):
        remedy = "use the whole id of a record"
        return CommandRejected(stored_as_text(id_or_offset, record_ids), remedy=remedy, exit_code=ExitCode.NOT_FOUND)
    what = f"offset {id_or_offset}" if isinstance(id_or_offset, int) else f"the id {id_or_offset!r}"
    remedy = "ask the cluster for a newer record; `replicad-archive verify` shows whether files are missing"
    if isinstance(id_or_offset, str) and not stream_of(id_or_offset):
        remedy = f"{ID_HAS_STREAM}; {remedy}"
    return CommandRejected(f"no file of the archive has {what}", remedy=remedy, exit_code=ExitCode.NOT_FOUND)


def _ids_with_key(reader: ArchiveReader, key: str) -> list[str]:
    """Return some of the ids that the gateway has derived from this id of a sender: enough for an error message."""
    record_ids: set[str] = set()
    for file in _candidates(reader, key):
        with reader.target.open(file.name.path, file.version) as content:
            record_ids.update(parquet.FileReader(content, file.name).ids_with_key(key))
        if len(record_ids) > NAMED_IDS:
            break
    return sorted(record_ids)


def _candidates(reader: ArchiveReader, id_or_offset: str | int) -> Iterator[_Version]:
    """Yield the files that may have the record, the newest first. For an id, these are all: it can be used again."""
    for cluster in reader.clusters:
        if isinstance(id_or_offset, int):
            names = [name for name in reader.names_newest_first(cluster, id_or_offset) if name.first <= id_or_offset]
        else:
            names = reader.names_newest_first(cluster, 0)
        for name in names:
            yield from (_Version(name, version) for version in reader.stored[name].versions)


def _matches(target: Target, file: _Version, id_or_offset: str | int) -> list[_Match]:
    """Return the matching records of one file. It is read to its end, because only that verifies it."""
    matches = []
    with target.open(file.name.path, file.version) as content:
        reader = parquet.FileReader(content, file.name)
        may_have_it = id_or_offset < reader.footer.end if isinstance(id_or_offset, int) else reader.has_id(id_or_offset)
        if may_have_it:
            for head, records, ids in reader.batches():
                for index, record_id in enumerate(ids):
                    offset = head.first_offset + index
                    if id_or_offset in (record_id, offset):
                        matches.append(_Match(file, offset, records.cut(index, index + 1), reader.footer.consistency))
    return matches


def _prove(reader: ArchiveReader, match: _Match) -> RecordProof:
    """Return the record's proof with the earliest checkpoint that a policy accepts. Raises VerificationError."""
    cosigned, refusal = judge_checkpoint(match.consistency.checkpoint, reader.options.policies)
    if cosigned or not reader.options.policies:
        return _proof(reader.target, match, [match.file], match.consistency)
    for history in reader.read_from(match.file.name.cluster, match.offset).histories:
        links = [link for link in history.links if link.stop > match.offset]
        chain = [_Version(link.file.name, link.file.version) for link in links]
        if not chain or chain[0] != match.file:  # this history has that offset in another file
            continue
        for count, link in enumerate(links, start=1):
            if link.file.cosigned:
                return _proof(reader.target, match, chain[:count], link.file.consistency)
            if not link.is_continued:
                break
    raise VerificationError("unproved", f"offset {match.offset} is not proved: {refusal}")


def _proof(target: Target, match: _Match, chain: Sequence[_Version], consistency: Consistency) -> RecordProof:
    """Return the proof that leads from the record to the checkpoint of ``consistency``.

    ``chain`` has the files from that of the record to that with ``consistency``.
    """

    @lru_cache(maxsize=2)
    def hashes_in(file: _Version) -> Hashes:
        """Read a file, and return a function for the hashes of the subtrees that end in it."""
        with target.open(file.name.path, file.version) as content:
            reader = parquet.FileReader(content, file.name)
            leaves = leaf_hashes(leaf for batch in reader.batches() for leaf in batch.records.leaves)
        return hashes_after(reader.footer.edge, file.name.first, leaves)

    def hashes(level: int, index: int) -> bytes:
        """Return the hash of subtree number ``index`` with 2**level leaves, from the file in which it ends."""
        stop = (index + 1) << level
        file = max((file for file in chain if file.name.first < stop), default=chain[0])
        return hashes_in(file)(level, index)

    old_size, growth, checkpoint = consistency
    path = inclusion_beyond(hashes, match.offset, old_size=old_size, size=checkpoint.size, proof=growth)
    proof = RecordProof(match.records.leaves[0], match.records.salts, match.offset, tuple(path), checkpoint)
    proof.check(payload=match.records.payloads[0])
    return proof
