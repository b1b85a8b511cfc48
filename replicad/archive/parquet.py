"""Convert between batches and the rows of a Parquet file.

Files do not store leaves or batch roots. Instead, the reader recomputes them from the same columns that SQL queries
see. It also rejects records that are not encoded canonically, because a query could miss such records.

Each record is one row. The last row of a batch also stores the batch's *seal*: its record count, signer and signature.
Row groups always end on a batch boundary. To limit memory use, each row group is converted in smaller chunks. When a
file is read, a batch may span several chunks.

The reader hashes *ranges* of about a thousand records, so that its cost does not depend on how they were batched. A
batch's own root costs more than hashing a record, and is computed only on request.

pyarrow has no type hints, so its arrays, chunks and metadata are typed as ``Any``.
"""

from __future__ import annotations

import errno
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Container, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache, lru_cache
from io import BytesIO
from itertools import groupby, pairwise
from typing import Any, BinaryIO, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from replicad.archive.layout import FileName, Footer, day_of, directory_of, parse_footer
from replicad.archive.structure import check_structure
from replicad.errors import VerificationError
from replicad.log.batch import Append, Batch, Tile
from replicad.log.block import Arrival, Block
from replicad.log.body import decode_records, encode_records
from replicad.log.erasure import Orders, erase_covered, erased_leaves
from replicad.log.limits import MAX_INT64
from replicad.log.range_check import RANGE_RECORDS
from replicad.log.record import (
    ERASED_SALT,
    ID_AT,
    ID_LENGTH_AT,
    NO_HEADERS,
    SALT_BYTES,
    VERSION_AT,
    Records,
    decode_headers,
    encode_headers,
)
from replicad.log.source_ids import has_key, names_for
from replicad.log.tree import Tree, leaf_hashes, tree_from_edge

# A row group ends with the batch that reaches one of these limits.
GROUP_RECORDS = 1 << 17
GROUP_BYTES = 64 << 20
# Approximate limits on the data held as Python objects at one time.
CHUNK_RECORDS = 1 << 13
CHUNK_BYTES = 4 << 20
MAX_GROUP_RECORDS = 2 * GROUP_RECORDS + CHUNK_RECORDS  # readers reject larger row groups
MAX_GROUP_BYTES = 512 << 20  # likewise; the largest possible batch is about 70 MiB

SCHEMA = pa.schema(
    [
        pa.field("cluster", pa.string(), nullable=False),
        pa.field("log_offset", pa.int64(), nullable=False),
        pa.field("epoch", pa.int64(), nullable=False),
        pa.field("time", pa.timestamp("us", "UTC"), nullable=False),
        pa.field("id", pa.string(), nullable=False),
        pa.field("author", pa.string(), nullable=False),
        pa.field("headers", pa.map_(pa.string(), pa.field("value", pa.string(), nullable=False)), nullable=False),
        pa.field("text", pa.string()),  # exactly one of `text` and `data` holds the payload
        pa.field("data", pa.binary()),
        pa.field("salt", pa.binary(), nullable=False),
        pa.field("leaf_version", pa.int32(), nullable=False),
        pa.field("batch_records", pa.int32()),  # these three are set only in the last row of a batch
        pa.field("signer", pa.string()),
        pa.field("signature", pa.binary()),
    ]
)
FOOTER_KEY = b"replicad"
STATISTICS = ("cluster", "log_offset", "time", "id", "author")  # columns with min/max statistics
OPTIONS: dict[str, Any] = {
    "compression": "zstd",
    "compression_level": 3,
    "data_page_version": "1.0",  # pyarrow's default varies between releases
    "write_page_checksum": True,
    "write_statistics": STATISTICS,
    "use_dictionary": [
        "cluster",
        "epoch",
        "time",
        "author",
        "signer",
        "leaf_version",
        "headers.key_value.key",
        "headers.key_value.value",
    ],
    "store_schema": False,  # some readers would prefer the embedded Arrow schema to the Parquet one
}

#: The batch_records, signer and signature values in a batch's last row.
_Seal = tuple[int, str, bytes]
_NO_SEAL = (None, None, None)  # the values in all other rows


class FileWriter:
    """Writes consecutive batches to a file. Raises PeerError for a malformed batch and OSError on I/O errors."""

    def __init__(
        self, file: BinaryIO, cluster: str, *, group_records: int = GROUP_RECORDS, chunk_bytes: int = CHUNK_BYTES
    ) -> None:
        self.groups = 0  # row groups written so far
        self._cluster = cluster
        self._has_erased = False
        self._group_records = group_records
        self._chunk_bytes = chunk_bytes
        self._writer = pq.ParquetWriter(file, SCHEMA, **OPTIONS)
        # The pending row group: converted chunks, followed by batches awaiting conversion.
        self._chunks: list[Any] = []
        self._batches: list[Batch] = []
        self._records = 0
        self._bytes = 0
        self._unconverted_bytes = 0

    def add(self, batch: Batch) -> None:
        """Append the next batch."""
        if not self._has_erased and ERASED_SALT in batch.body:
            self._has_erased = any(erased_leaves(decode_records(batch.body)))
        self._batches.append(batch)
        self._records += batch.count
        self._bytes += len(batch.body)
        self._unconverted_bytes += len(batch.body)
        if self._records >= self._group_records or self._bytes >= GROUP_BYTES:
            self._write_group()
        elif self._unconverted_bytes >= self._chunk_bytes:
            self._convert()

    def finish(self, footer: Footer) -> None:
        """Write the remaining rows and the footer, then close the writer."""
        self._write_group()
        self._writer.add_key_value_metadata({FOOTER_KEY: footer._replace(has_erased=self._has_erased).encode()})
        self.close()

    def close(self) -> None:
        """Close the writer. The file is invalid unless :meth:`finish` was called."""
        self._writer.close()

    def _convert(self) -> None:
        """Convert the pending batches to a chunk."""
        if self._batches:
            self._chunks.append(_rows_of(self._batches, self._cluster))
        self._batches = []
        self._unconverted_bytes = 0

    def _write_group(self) -> None:
        """Write all pending data as a new row group."""
        self._convert()
        if self._chunks:
            self._writer.write_table(pa.Table.from_batches(self._chunks), row_group_size=self._records)
            self.groups += 1
        self._chunks = []
        self._records = 0
        self._bytes = 0


def _rows_of(batches: Sequence[Batch], cluster: str) -> Any:
    """Return the records of consecutive batches as a chunk of rows."""
    leaves: list[bytes] = []
    salts: list[bytes] = []
    payloads: list[bytes] = []
    headers: list[bytes] = []
    epochs: list[int] = []
    times_us: list[int] = []
    seals: list[_Seal | tuple[None, None, None]] = []
    for batch in batches:
        records = decode_records(batch.body)
        leaves += records.leaves
        payloads += records.payloads
        headers += records.headers or [NO_HEADERS] * len(records)
        salts += [records.salts[at : at + SALT_BYTES] for at in range(0, len(records.salts), SALT_BYTES)]
        epochs += [batch.epoch] * len(records)
        times_us += [batch.time_ms * 1000] * len(records)
        seals += [_NO_SEAL] * (len(records) - 1)
        seals.append((batch.count, batch.signer, batch.signature))
    first = batches[0].first_offset
    text, data = _text_and_data(payloads)
    batch_records, signers, signatures = zip(*seals, strict=True)
    columns = {
        "cluster": [cluster] * len(leaves),
        "log_offset": range(first, first + len(leaves)),
        "epoch": epochs,
        "time": times_us,
        "id": [leaf[ID_AT : ID_AT + leaf[ID_LENGTH_AT]] for leaf in leaves],
        "author": [leaf[ID_AT + leaf[ID_LENGTH_AT] :] for leaf in leaves],
        "headers": _headers_column(headers),
        "text": text,
        "data": data,
        "salt": salts,
        "leaf_version": [leaf[VERSION_AT] for leaf in leaves],
        "batch_records": batch_records,
        "signer": signers,
        "signature": signatures,
    }
    return pa.record_batch([pa.array(columns[field.name], field.type) for field in SCHEMA], SCHEMA)


def _headers_column(headers: Sequence[bytes]) -> Any:
    """Convert encoded headers to a map column, decoding each distinct value only once."""
    distinct = pa.array(headers, pa.binary()).dictionary_encode()
    maps = [list(decode_headers(encoded).items()) for encoded in distinct.dictionary.to_pylist()]
    return pa.array(maps, SCHEMA.field("headers").type).take(distinct.indices)


def _text_and_data(payloads: Sequence[bytes]) -> tuple[Any, Any]:
    """Return the `text` and `data` columns. Valid UTF-8 payloads go in `text`, all others in `data`."""
    try:
        return pa.array(payloads, pa.binary()).cast(pa.string()), pa.nulls(len(payloads), pa.binary())
    except pa.ArrowInvalid:  # at least one payload is not UTF-8, so test them individually
        texts = [payload if _is_utf8(payload) else None for payload in payloads]
        return texts, [payload if text is None else None for payload, text in zip(payloads, texts, strict=True)]


def _is_utf8(payload: bytes) -> bool:
    try:
        payload.decode()
    except UnicodeDecodeError:
        return False
    return True


class ArchivedBatch(NamedTuple):
    """A batch read from a file. Its signature has not been verified."""

    head: Batch  # with the recomputed root and an empty body
    records: Records
    ids: Sequence[str]

    def as_append(self, *, with_body: bool) -> Append:
        """Convert the batch for :mod:`replicad.log.erasure`. The result has no tiles, so it cannot be stored."""
        batch = replace(self.head, body=encode_records(self.records)) if with_body else self.head
        return Append(batch, list(self.ids), (), self.records)


@dataclass(frozen=True, slots=True)
class ArchivedRange:
    """Consecutive whole batches read from a file. Their signatures have not been verified.

    1. ``block``, ``records``, ``ids`` and the leaf ``hashes`` describe the same records.
    2. ``before`` and ``tree`` are the Merkle trees without and with them, and ``tiles`` is the result of the append.
    """

    block: Block
    records: Records
    ids: list[str]
    hashes: Sequence[bytes]
    seals: Sequence[_Seal]
    before: Tree
    tree: Tree
    tiles: Sequence[Tile]

    @property
    def offsets(self) -> range:
        return range(self.before.size, self.tree.size)

    def heads(self, roots_at: Container[int] = range(MAX_INT64)) -> list[Batch]:
        """Return the batches without bodies. Only those that end at an offset in ``roots_at`` have their root."""
        heads = []
        tree = self.before.copy()
        first = tree.size
        start = 0
        for count, signer, signature in self.seals:
            stop = start + count
            root = b""
            if first + stop in roots_at:
                tree.append(self.hashes[tree.size - first : stop])
                root = tree.root()
            _, epoch, time_ms, _ = self.block.arrivals[start]
            heads.append(Batch(epoch, first + start, count, time_ms, root, signer, signature, b""))
            start = stop
        return heads

    def records_of(self, head: Batch) -> tuple[Records, list[str]]:
        """Return a batch's records, as the master encoded them, and their IDs."""
        start = head.first_offset - self.before.size
        stop = start + head.count
        records = self.records.cut(start, stop)
        if records.headers and not any(records.headers):
            records = Records(records.leaves, records.salts, records.payloads, [])
        return records, self.ids[start:stop]

    def with_orders_applied(self, orders: Orders) -> ArchivedRange:
        """Return the range without the content that these orders cover."""
        if not list(orders.offsets_in(self.offsets)):
            return self
        records = erase_covered(self.records, orders, first_offset=self.before.size)
        headers = records.headers or self.block.headers
        block = replace(self.block, headers=headers, payloads=records.payloads, salts=records.salts)
        return replace(self, block=block, records=records)


class _Rows(NamedTuple):
    """Consecutive rows, stored as one list per column."""

    ids: list[str]
    authors: list[bytes]
    payloads: list[bytes]
    headers: list[bytes]
    salts: list[bytes]
    epochs: list[int]
    times_ms: list[int]
    versions: list[int]

    @classmethod
    def empty(cls) -> _Rows:
        return cls._make([] for _ in cls._fields)

    def extend(self, rows: _Rows) -> None:
        columns: Sequence[list[Any]] = self
        new_columns: Sequence[list[Any]] = rows
        for column, values in zip(columns, new_columns, strict=True):
            column.extend(values)

    def take(self, count: int) -> _Rows:
        """Remove and return the first rows."""
        taken = _Rows._make([column[:count] for column in self])
        for column in self:
            del column[:count]
        return taken


class FileReader:
    """Reads an archive file.

    Raises VerificationError if the file differs from what :class:`FileWriter` would produce, and OSError on I/O errors.
    """

    def __init__(self, file: BinaryIO, name: FileName, *, chunk_bytes: int = CHUNK_BYTES) -> None:
        self._content = file
        self._name = name
        self._chunk_bytes = chunk_bytes
        with _as_verification_error():
            self._file = pq.ParquetFile(file, page_checksum_verification=True, buffer_size=1 << 20, pre_buffer=False)
            metadata = self._file.metadata
            _require(self._file.schema_arrow.equals(SCHEMA), "columns do not match the archive schema")
            _require(list(metadata.metadata or {}) == [FOOTER_KEY], "file footer must contain only the replicad key")
            footer = parse_footer(metadata.metadata[FOOTER_KEY])
            self._tree = tree_from_edge(footer.first, footer.edge)
        self.footer = footer
        self.first_root = self._tree.root()  # the log's root at the start of the file
        _require(footer.first == name.first, f"file starts at offset {footer.first}, which does not match its name")
        has_all_rows = metadata.num_rows > 0 and metadata.num_rows == footer.end - footer.first
        _require(has_all_rows, "rows are missing or were added", check="size")
        origin = footer.consistency.checkpoint.origin
        _require(
            directory_of(origin) == name.directory, f"file belongs to another log: {origin[:200]!r}", check="origin"
        )

    def check_encoding(self) -> None:
        """Check that other query engines would read the same rows as pyarrow.

        This check is unnecessary if the file's SHA-256 is recorded in the log.
        """
        check_structure(self._content, BytesIO(_reference_file()))

    def has_id(self, record_id: str) -> bool:
        """Return whether any row has this ID. Reads only the ID column and performs no verification."""
        with _as_verification_error():
            chunks = self._file.iter_batches(CHUNK_RECORDS, columns=["id"], use_threads=False)
            return any(pc.any(pc.equal(chunk["id"], record_id)).as_py() for chunk in chunks)

    def has_id_prefix(self, prefix: str) -> bool:
        """Like :meth:`has_id`, but match the start of the ID."""
        with _as_verification_error():
            chunks = self._file.iter_batches(CHUNK_RECORDS, columns=["id"], use_threads=False)
            return any(pc.any(pc.starts_with(chunk["id"], prefix)).as_py() for chunk in chunks)

    def ids_with_key(self, key: str) -> list[str]:
        """Return the record IDs that the gateway derived from ``key``, a log shipper's own event ID.

        Like :meth:`has_id`, this reads only the ID column and performs no verification.
        """
        record_ids: list[str] = []
        with _as_verification_error():
            for chunk in self._file.iter_batches(CHUNK_RECORDS, columns=["id"], use_threads=False):
                for name in names_for(key):
                    record_ids += chunk["id"].filter(pc.starts_with(chunk["id"], f"{name}~")).to_pylist()
        return [record_id for record_id in record_ids if has_key(record_id, key=key)]

    def first_covered(self, orders: Orders) -> int | None:
        """Return the offset of the first row whose content the orders cover, ignoring rows that are already erased.

        Like :meth:`has_id`, this reads only a few columns and performs no verification.
        """
        first = self.footer.first
        with _as_verification_error():
            for chunk in self._file.iter_batches(CHUNK_RECORDS, columns=["id", "time", "salt"], use_threads=False):
                for offset in orders.offsets_in(range(first, first + len(chunk))):
                    row = offset - first
                    time_ms = chunk["time"][row].value // 1000
                    has_content = chunk["salt"][row].as_py() != ERASED_SALT
                    if has_content and orders.covers(chunk["id"][row].as_py(), offset=offset, time_ms=time_ms):
                        return offset
                first += len(chunk)
        return None

    def batches(self) -> Iterator[ArchivedBatch]:
        """Like :meth:`ranges`, but yield each batch with its root."""
        for part in self.ranges():
            for head in part.heads():
                yield ArchivedBatch(head, *part.records_of(head))

    def ranges(self, cuts: Sequence[int] = ()) -> Iterator[ArchivedRange]:
        """Yield all records. They are checked against the footer's checkpoint only when iteration completes.

        For each of the sorted offsets in ``cuts``, a range ends at the first batch boundary at or after it.
        """
        tree = self._tree.copy()
        footer = self.footer
        with _as_verification_error():
            for index in range(self._file.metadata.num_row_groups):
                yield from self._ranges_of_group(index, tree, cuts)
        _require(tree.size == footer.end, "rows are missing or were added", check="size")
        is_covered = tree.root() == footer.root and footer.consistency.covers(footer.root)
        _require(is_covered, "rows were changed: their Merkle root does not match the file's checkpoint", check="root")

    def _ranges_of_group(self, index: int, tree: Tree, cuts: Sequence[int]) -> Iterator[ArchivedRange]:
        """Yield the ranges in one row group and add their records to ``tree``."""
        group = self._file.metadata.row_group(index)
        first = tree.size
        is_bounded = 0 < group.num_rows <= MAX_GROUP_RECORDS and group.total_byte_size <= MAX_GROUP_BYTES
        _require(is_bounded, "file contains an empty or oversized row group")
        pending = _Rows.empty()  # rows not yet assigned to a batch
        extremes: dict[str, list[Any]] = {name: [] for name in STATISTICS}  # the minimum and maximum of each chunk
        for chunk in self._file.iter_batches(self._rows_per_chunk(group), row_groups=[index], use_threads=False):
            chunk_first = tree.size + len(pending.ids)
            pending.extend(self._checked_rows(chunk, first=chunk_first))
            for name, values in extremes.items():
                column = chunk[name].cast(pa.int64()) if name == "time" else chunk[name]
                values.extend(pc.min_max(column).as_py().values())
            ends, seals = _seals(chunk, first=chunk_first)
            while ends:
                at = bisect_right(cuts, tree.size)
                limit = min([tree.size + RANGE_RECORDS, *cuts[at : at + 1]])
                count = min(len(ends), bisect_left(ends, limit) + 1)
                yield self._range(pending.take(ends[count - 1] - tree.size), ends[:count], seals[:count], tree)
                del ends[:count]
                del seals[:count]
        _require(not pending.ids and tree.size - first == group.num_rows, "a row group ends with unsigned rows")
        _check_statistics(group, extremes)

    def _rows_per_chunk(self, group: Any) -> int:
        """Estimate how many rows fit in a chunk (at least one), based on the group's average row size."""
        fitting: int = group.num_rows * self._chunk_bytes // max(1, group.total_byte_size)
        return max(1, min(CHUNK_RECORDS, fitting))

    def _checked_rows(self, chunk: Any, *, first: int) -> _Rows:
        """Return a chunk's rows after validating the properties that the Merkle root does not protect.

        ``first`` is the expected offset of the first row.
        """
        chunk.validate(full=True)  # includes UTF-8 validation
        data = chunk["data"]
        times_us = chunk["time"].cast(pa.int64())
        times_ms = pc.divide(times_us, 1000)
        offsets = chunk["log_offset"].to_pylist()
        _require(offsets == list(range(first, first + len(chunk))), "rows are missing, repeated or out of order")
        conditions = {
            "cluster": pc.equal(chunk["cluster"], self._name.cluster),
            "time": pc.equal(pc.multiply(times_ms, 1000), times_us),  # whole milliseconds
            "salt": pc.equal(pc.binary_length(chunk["salt"]), SALT_BYTES),
            "text": pc.xor(chunk["text"].is_null(), data.is_null()),
            "signer": pc.equal(chunk["signer"].is_null(), chunk["batch_records"].is_null()),
            "signature": pc.equal(chunk["signature"].is_null(), chunk["batch_records"].is_null()),
        }
        for column, holds_by_row in conditions.items():
            _require(pc.all(holds_by_row).as_py(), f"the {column} column was changed")
        _require(not any(map(_is_utf8, data.drop_null().to_pylist())), "the data column contains a text payload")
        return _Rows(
            ids=chunk["id"].to_pylist(),
            authors=chunk["author"].cast(pa.binary()).to_pylist(),
            payloads=pc.coalesce(chunk["text"].cast(pa.binary()), data).to_pylist(),
            headers=_headers(chunk["headers"]),
            salts=chunk["salt"].to_pylist(),
            epochs=chunk["epoch"].to_pylist(),
            times_ms=times_ms.to_pylist(),
            versions=chunk["leaf_version"].to_pylist(),
        )

    def _range(self, rows: _Rows, ends: Sequence[int], seals: Sequence[_Seal], tree: Tree) -> ArchivedRange:
        """Reconstruct the records of the batches that end at these offsets, and add them to ``tree``."""
        first = tree.size
        _check_batches(rows, ends, seals, first=first)
        for time_ms in (min(rows.times_ms), max(rows.times_ms)):
            if day_of(time_ms) != self._name.day:
                text = f"the timestamp at offset {first + rows.times_ms.index(time_ms)} does not match the date"
                raise VerificationError("path", f"{text} in the file path")
        arrivals: list[Arrival] = []
        for values, run in groupby(zip(rows.versions, rows.epochs, rows.times_ms, rows.authors, strict=True)):
            arrivals += [Arrival._make(values)] * len(list(run))
        ids = list(map(str.encode, rows.ids))
        block = Block(first, ids, rows.headers, rows.payloads, arrivals, b"".join(rows.salts))
        records = block.records()
        if not self.footer.has_erased and (leaf := next(erased_leaves(records), None)):
            raise VerificationError("erasure", f"the record at offset {leaf.offset} was erased, but not by an archiver")
        before = tree.copy()
        hashes = leaf_hashes(records.leaves)
        tiles = tree.append(hashes)
        return ArchivedRange(block, records, rows.ids, hashes, seals, before, tree.copy(), tiles)


def _check_batches(rows: _Rows, ends: Sequence[int], seals: Sequence[_Seal], *, first: int) -> None:
    """Check that each seal counts the rows since the previous one, and that they could have been one batch."""
    uniform_columns = (rows.epochs, rows.times_ms, rows.versions)
    start = 0
    for end, (count, _, _) in zip(ends, seals, strict=True):
        stop = end - first
        is_uniform = count == 1 or all(len(set(column[start:stop])) == 1 for column in uniform_columns)
        if count != stop - start or not is_uniform:
            raise VerificationError("format", f"the rows starting at offset {first + start} do not form a batch")
        start = stop


@cache
def _reference_file() -> bytes:
    """Return a file with one dummy row, as a reference for how the installed pyarrow encodes our schema."""
    row = ["", 0, 0, 0, "", "", [], None, None, b"", 0, None, None, None]
    table = pa.table([[value] for value in row], schema=SCHEMA)
    content = BytesIO()
    pq.write_table(table, content, **OPTIONS)
    return content.getvalue()


def _seals(chunk: Any, *, first: int) -> tuple[list[int], list[_Seal]]:
    """Return the end offset and the seal of each batch that ends in a chunk, which starts at offset ``first``."""
    indexes = pc.indices_nonzero(chunk["batch_records"].is_valid())
    columns = (chunk[name].take(indexes).to_pylist() for name in ("batch_records", "signer", "signature"))
    return [first + index + 1 for index in indexes.to_pylist()], list(zip(*columns, strict=True))


def _headers(column: Any) -> list[bytes]:
    """Return the encoded headers of each row."""

    @lru_cache(4096)
    def encoded(keys: tuple[str, ...], values: tuple[str, ...]) -> bytes:
        _require(all(key < following for key, following in pairwise(keys)), "header keys are not sorted")
        return encode_headers(dict(zip(keys, values, strict=True)))

    if len(column.keys) == 0:
        return [NO_HEADERS] * len(column)
    # Arrow stores all keys and values in two flat arrays, with offsets marking the start of each row.
    keys = tuple(column.keys.to_pylist())
    values = tuple(column.items.to_pylist())
    return [encoded(keys[start:stop], values[start:stop]) for start, stop in pairwise(column.offsets.to_pylist())]


def _check_statistics(group: Any, extremes: dict[str, list[Any]]) -> None:
    """Validate all metadata that a query engine could use to skip a row group or page."""
    for index in range(group.num_columns):
        column = group.column(index)
        name = column.path_in_schema
        # Our writer emits neither indexes nor Bloom filters. Some pyarrow releases do not report Bloom filters.
        has_index = column.has_column_index or column.has_offset_index or getattr(column, "bloom_filter_offset", 0)
        is_right = _are_statistics_right(column.statistics, extremes.get(name, [])) and not has_index
        _require(is_right, f"statistics for column {name} are wrong, so queries may miss rows", check="statistics")


def _are_statistics_right(statistics: Any, extremes: Sequence[Any]) -> bool:
    """Return whether a column's min/max statistics equal the smallest and largest values in ``extremes``.

    If ``extremes`` is empty, return True only if the column has no statistics.
    """
    if not extremes:
        return statistics is None
    if statistics is None or statistics.null_count or statistics.distinct_count:
        return False
    raw_values = [value.encode() if isinstance(value, str) else value for value in extremes]
    return bool(statistics.min_raw == min(raw_values) and statistics.max_raw == max(raw_values))


def _require(condition: bool, text: str, *, check: str = "format") -> None:
    if not condition:
        raise VerificationError(check, text)


@contextmanager
def _as_verification_error() -> Iterator[None]:
    """Convert errors caused by a malformed file to VerificationError."""
    try:
        yield
    except (pa.ArrowException, OSError, ValueError, OverflowError, struct.error) as exc:
        if isinstance(exc, OSError) and exc.errno not in (None, errno.EINVAL, errno.ESPIPE):
            raise  # an I/O failure does not imply that the content is corrupt
        raise VerificationError("format", f"file is corrupt: {' '.join(str(exc).split())[:200]}") from exc
