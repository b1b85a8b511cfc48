"""Build a record's receipt from the archive, without contacting the cluster.

Normally, only the file that contains the record is needed, because its footer supplies the rest of the proof: the right
edge of the Merkle tree of all earlier records, and a consistency proof from the end of the file to a checkpoint. If the
policy rejects that checkpoint because keys have since changed, the receipt uses a later file's checkpoint instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple

from replicad.archive import parquet
from replicad.archive.layout import FileName
from replicad.archive.model import try_verify_checkpoint
from replicad.archive.reading import ArchiveReader, missing_erasure_key, unapplied_text
from replicad.archive.target import Target
from replicad.errors import CommandRejected, ExitCode, TargetError, UnreadableFileError, VerificationError
from replicad.log.body import encode_records
from replicad.log.checkpoint import Consistency
from replicad.log.erasure import Orders
from replicad.log.receipt import RecordProof
from replicad.log.record import Records
from replicad.log.source_ids import NAMED_IDS, stored_as_text
from replicad.log.streams import ID_HAS_STREAM, stream_of
from replicad.log.tree import Hashes, hashes_after, inclusion_beyond
from replicad.wire.records import Record, body_records


class _Version(NamedTuple):
    """One version of a file. Only buckets store multiple versions."""

    name: FileName
    version: str


class _Match(NamedTuple):
    """A record that matches the lookup. The file that contains it has been checked against its footer."""

    file: _Version
    offset: int
    records: Records  # contains only the matching record
    consistency: Consistency


def receipt_of(
    reader: ArchiveReader, id_or_offset: str | int, warn: Callable[[str], None]
) -> tuple[RecordProof, Record]:
    """Find a record by ID or offset and return (proof, record).

    If any policies are supplied, the proof must satisfy at least one policy. ``warn`` is called for each file that
    could not be searched. If the record is erased or a trusted order covers it, the proof is bare.

    Raises:
        CommandRejected: No record matches, more than one does, or an order for it cannot be verified.
        VerificationError, TargetError: The record cannot be verified, or it may be in a corrupt or unreadable file.
    """
    failures: list[VerificationError | TargetError] = []
    # Keyed by leaf and origin to deduplicate copies of the same record.
    verified: dict[tuple[bytes, str], tuple[RecordProof, _Match]] = {}
    from_offset = id_or_offset if isinstance(id_or_offset, int) else 0
    books = {cluster: reader.order_book(cluster, warn, from_offset=from_offset) for cluster in reader.clusters}
    for file in _candidates(reader, id_or_offset):
        try:
            book = books[file.name.cluster]
            for match in _matches(reader.target, file, id_or_offset, book.trusted):
                proof = _prove(reader, match)
                key = (proof.leaf, proof.checkpoint.origin)
                # A bucket keeps the version from before an erasure. Without a key, rely on the archiver's rewrite.
                if key not in verified or (not reader.options.erasure_keys and _is_erased_by(match, book.known)):
                    verified[key] = (proof, match)
        except VerificationError as error:
            failures.append(VerificationError(error.check, f"{file.name.path}: {error}"))
        except UnreadableFileError as error:
            failures.append(TargetError(f"{file.name.path}: {error}"))
    for message in dict.fromkeys(map(str, failures)):  # several versions of a file can fail in the same way
        warn(f"skipped: {message}")
    if failures and not verified:
        raise failures[0]
    if not verified:
        raise _not_found(reader, id_or_offset)
    if len(verified) > 1:
        places = ", ".join(f"offset {match.offset} of {match.file.name.directory}" for _, match in verified.values())
        remedy = "specify --offset, or use --policy to select a single log"
        raise CommandRejected(f"several records match: {places}", remedy=remedy, exit_code=ExitCode.USAGE)
    [(proof, match)] = verified.values()
    stored = match.records.at(0, offset=match.offset)
    orders = books[match.file.name.cluster].known
    if not stored.is_erased and orders.covers(stored.id, offset=stored.offset, time_ms=stored.time_ms):
        if not reader.options.can_judge_orders:
            raise missing_erasure_key(1)
        warn(unapplied_text([order for order in orders if stored.offset in order.offsets]))
    [record] = body_records(encode_records(match.records.cut(0, 1)), proof.checkpoint.size)
    return proof, record


def _is_erased_by(match: _Match, orders: Orders) -> bool:
    record = match.records.at(0, offset=match.offset)
    return record.is_erased and orders.covers(record.id, offset=record.offset, time_ms=record.time_ms)


def _not_found(reader: ArchiveReader, id_or_offset: str | int) -> CommandRejected:
    """Build the error for a record that was not found.

    If the requested ID is actually a log shipper's event ID, the error lists the record IDs derived from it.
    """
    if isinstance(id_or_offset, str) and (record_ids := _ids_with_key(reader, id_or_offset)):
        remedy = "use the full record ID"
        return CommandRejected(stored_as_text(id_or_offset, record_ids), remedy=remedy, exit_code=ExitCode.NOT_FOUND)
    what = f"offset {id_or_offset}" if isinstance(id_or_offset, int) else f"ID {id_or_offset!r}"
    remedy = "for a recent record, query the cluster; `replicad-archive verify` shows whether files are missing"
    if isinstance(id_or_offset, str) and not stream_of(id_or_offset):
        remedy = f"{ID_HAS_STREAM}; {remedy}"
    return CommandRejected(f"no archive file contains {what}", remedy=remedy, exit_code=ExitCode.NOT_FOUND)


def _ids_with_key(reader: ArchiveReader, key: str) -> list[str]:
    """Return a few of the record IDs derived from a log shipper's event ID, for use in an error message."""
    record_ids: set[str] = set()
    for file in _candidates(reader, key):
        with reader.target.open(file.name.path, file.version) as content:
            record_ids.update(parquet.FileReader(content, file.name).ids_with_key(key))
        if len(record_ids) > NAMED_IDS:
            break
    return sorted(record_ids)


def _candidates(reader: ArchiveReader, id_or_offset: str | int) -> Iterator[_Version]:
    """Yield the files that may contain the record, newest first.

    A lookup by ID must search every file, because IDs can be reused.
    """
    for cluster in reader.clusters:
        if isinstance(id_or_offset, int):
            names = [name for name in reader.names_newest_first(cluster, id_or_offset) if name.first <= id_or_offset]
        else:
            names = reader.names_newest_first(cluster, 0)
        for name in names:
            yield from (_Version(name, version) for version in reader.stored[name].versions)


def _matches(target: Target, file: _Version, id_or_offset: str | int, orders: Orders) -> list[_Match]:
    """Return the matching records in one file. The whole file is read, because only then can it be verified."""
    matches = []
    with target.open(file.name.path, file.version) as content:
        reader = parquet.FileReader(content, file.name)
        may_have_it = id_or_offset < reader.footer.end if isinstance(id_or_offset, int) else reader.has_id(id_or_offset)
        if may_have_it:
            for part in reader.ranges():
                for index, record_id in enumerate(part.ids):
                    offset = part.block.first_offset + index
                    if id_or_offset in (record_id, offset):
                        records = part.with_orders_applied(orders).records
                        matches.append(_Match(file, offset, records.cut(index, index + 1), reader.footer.consistency))
    return matches


def _prove(reader: ArchiveReader, match: _Match) -> RecordProof:
    """Build the record's proof against the earliest checkpoint that satisfies a policy. Raises VerificationError."""
    cosigned, rejection = try_verify_checkpoint(match.consistency.checkpoint, reader.options.policies)
    if cosigned or not reader.options.policies:
        return _proof(reader.target, match, [match.file], match.consistency)
    for history in reader.read_from(match.file.name.cluster, match.offset).histories:
        links = [link for link in history.links if link.stop > match.offset]
        chain = [_Version(link.file.name, link.file.version) for link in links]
        if not chain or chain[0] != match.file:  # in this history, the offset is in a different file
            continue
        for count, link in enumerate(links, start=1):
            if link.file.cosigned:
                return _proof(reader.target, match, chain[:count], link.file.consistency)
            if not link.is_continued:
                break
    raise VerificationError("unproved", f"offset {match.offset} is not verified: {rejection}")


def _proof(target: Target, match: _Match, chain: Sequence[_Version], consistency: Consistency) -> RecordProof:
    """Build the record's inclusion proof for the checkpoint in ``consistency``.

    ``chain`` runs from the file that contains the record to the file that ``consistency`` came from.
    """

    @lru_cache(maxsize=2)
    def hashes_in(file: _Version) -> Hashes:
        """Read a file and return a function that looks up the hashes of Merkle subtrees ending in that file."""
        with target.open(file.name.path, file.version) as content:
            reader = parquet.FileReader(content, file.name)
            leaves = [leaf for part in reader.ranges() for leaf in part.hashes]
        return hashes_after(reader.footer.edge, file.name.first, leaves)

    def hashes(level: int, index: int) -> bytes:
        """Return the hash of subtree ``index`` at height ``level``, from the file that contains its last leaf."""
        stop = (index + 1) << level
        file = max((file for file in chain if file.name.first < stop), default=chain[0])
        return hashes_in(file)(level, index)

    old_size, growth, checkpoint = consistency
    path = inclusion_beyond(hashes, match.offset, old_size=old_size, size=checkpoint.size, proof=growth)
    proof = RecordProof(match.records.leaves[0], match.records.salts, match.offset, tuple(path), checkpoint)
    if match.records.at(0, offset=match.offset).is_erased:
        proof.check()
        return replace(proof, salt=b"")
    proof.check(payload=match.records.payloads[0])
    return proof
