"""Convert batches to the rows of a Parquet file, and back.

A file has no leaves and no roots of batches. The reader computes them from the columns that SQL shows, and refuses any
other spelling of the same records, because a query could then miss them.
"""

from __future__ import annotations

import errno
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache, lru_cache
from io import BytesIO
from itertools import groupby, pairwise
from typing import Any, BinaryIO, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from replicad.archive.layout import FileName, Footer, day_of, folder_of, parse_footer
from replicad.archive.structure import check_structure
from replicad.errors import VerificationError
from replicad.log.batch import Batch
from replicad.log.body import decode_records
from replicad.log.record import LEAF_HEAD, NO_HEADERS, SALT_BYTES, Messages, Records, decode_headers, encode_headers
from replicad.log.seal import Part, make_records
from replicad.log.source_ids import has_key, name_of
from replicad.log.tree import Tree, leaf_hashes, tree_from_edge

GROUP_RECORDS, GROUP_BYTES = 1 << 17, 64 << 20  # of batches; a row group ends with the batch that reaches either
CHUNK_RECORDS, CHUNK_BYTES = 1 << 13, 4 << 20  # that are Python objects at a time
MAX_GROUP_BYTES = 512 << 20  # a reader refuses more; the largest batch has about 70 MiB

SCHEMA = pa.schema(
    [
        pa.field("cluster", pa.string(), nullable=False),
        pa.field("log_offset", pa.int64(), nullable=False),
        pa.field("epoch", pa.int64(), nullable=False),
        pa.field("time", pa.timestamp("us", "UTC"), nullable=False),
        pa.field("id", pa.string(), nullable=False),
        pa.field("author", pa.string(), nullable=False),
        pa.field("headers", pa.map_(pa.string(), pa.field("value", pa.string(), nullable=False)), nullable=False),
        pa.field("text", pa.string()),  # the payload is in exactly one of these two
        pa.field("data", pa.binary()),
        pa.field("salt", pa.binary(), nullable=False),
        pa.field("leaf_version", pa.int32(), nullable=False),
        pa.field("batch_records", pa.int32()),  # these three are only in the last row of a batch
        pa.field("signer", pa.string()),
        pa.field("signature", pa.binary()),
    ]
)
FOOTER_KEY = b"replicad"
STATISTICS = ("cluster", "log_offset", "time", "id", "author")
OPTIONS: dict[str, Any] = {
    "compression": "zstd",
    "compression_level": 3,
    "data_page_version": "1.0",  # pyarrow's default differs by release
    "write_page_checksum": True,
    "write_statistics": STATISTICS,
    "use_dictionary": [
        *("cluster", "epoch", "time", "author", "signer", "leaf_version"),
        *("headers.key_value.key", "headers.key_value.value"),
    ],
    "store_schema": False,  # some readers would prefer that second schema
}

_ID = LEAF_HEAD.size


class Writer:
    """Writes consecutive batches to a file. Raises PeerError for a malformed one, and OSError."""

    def __init__(self, file: BinaryIO, cluster: str) -> None:
        self.groups = 0  # that are written
        self._cluster, self._writer = cluster, pq.ParquetWriter(file, SCHEMA, **OPTIONS)
        self._batches, self._chunks = list[Batch](), list[Any]()  # of the next row group
        self._records = self._bytes = self._unconverted_bytes = 0

    def add(self, batch: Batch) -> None:
        self._batches.append(batch)
        self._records += batch.count
        self._bytes += len(batch.body)
        self._unconverted_bytes += len(batch.body)
        if self._records >= GROUP_RECORDS or self._bytes >= GROUP_BYTES:
            self._write_group()
        elif self._unconverted_bytes >= CHUNK_BYTES:
            self._convert()

    def finish(self, footer: Footer) -> None:
        """Complete the file."""
        self._write_group()
        self._writer.add_key_value_metadata({FOOTER_KEY: footer.encode()})
        self.close()

    def close(self) -> None:
        self._writer.close()

    def _convert(self) -> None:
        if self._batches:
            self._chunks.append(_rows_of(self._batches, self._cluster))
        self._batches, self._unconverted_bytes = [], 0

    def _write_group(self) -> None:
        self._convert()
        if self._chunks:
            self._writer.write_table(pa.Table.from_batches(self._chunks), row_group_size=self._records)
            self.groups += 1
        self._chunks, self._records, self._bytes = [], 0, 0


def _rows_of(batches: Sequence[Batch], cluster: str) -> Any:
    leaves, salts, payloads, headers = list[bytes](), list[bytes](), list[bytes](), list[bytes]()
    epochs, times, seals = list[int](), list[int](), list[tuple[Any, ...]]()
    for batch in batches:
        records = decode_records(batch.body)
        leaves += records.leaves
        payloads += records.payloads
        headers += records.headers or [NO_HEADERS] * len(records)
        salts += [records.salts[at : at + SALT_BYTES] for at in range(0, len(records.salts), SALT_BYTES)]
        epochs += [batch.epoch] * len(records)
        times += [batch.time_ms * 1000] * len(records)
        seals += [*[(None, None, None)] * (len(records) - 1), (batch.count, batch.signer, batch.signature)]
    first, distinct = batches[0].first_offset, pa.array(headers, pa.binary()).dictionary_encode()
    maps = [list(decode_headers(each).items()) for each in distinct.dictionary.to_pylist()]
    columns = [
        *([cluster] * len(leaves), range(first, first + len(leaves)), epochs, times),
        [leaf[_ID : _ID + leaf[_ID - 2]] for leaf in leaves],
        [leaf[_ID + leaf[_ID - 2] :] for leaf in leaves],
        pa.array(maps, SCHEMA.field("headers").type).take(distinct.indices),
        *_text_and_data(payloads),
        *(salts, [leaf[0] for leaf in leaves], *zip(*seals, strict=True)),
    ]
    return pa.record_batch([pa.array(each, field.type) for each, field in zip(columns, SCHEMA, strict=True)], SCHEMA)


def _text_and_data(payloads: Sequence[bytes]) -> tuple[Any, Any]:
    try:
        return pa.array(payloads, pa.binary()).cast(pa.string()), pa.nulls(len(payloads), pa.binary())
    except pa.ArrowInvalid:
        texts = [each if _is_utf8(each) else None for each in payloads]
        return texts, [each if text is None else None for each, text in zip(payloads, texts, strict=True)]


def _is_utf8(payload: bytes) -> bool:
    try:
        payload.decode()
    except UnicodeDecodeError:
        return False
    return True


class Archived(NamedTuple):
    """A batch from a file. Its signature is not verified."""

    head: Batch  # with the computed root, and an empty body
    records: Records
    ids: Sequence[str]


class _Rows(NamedTuple):
    """Rows as lists."""

    ids: list[str]
    authors: list[str]
    payloads: list[bytes]
    headers: list[bytes]
    salts: list[bytes]
    epochs: list[int]
    times_ms: list[int]
    versions: list[int]


class Reader:
    """Reads a file. Raises VerificationError unless it is as :class:`Writer` would have written it; OSError."""

    def __init__(self, file: BinaryIO, name: FileName) -> None:
        self._content, self._name = file, name
        with _refusing_damage():
            self._file = pq.ParquetFile(file, page_checksum_verification=True, buffer_size=1 << 20, pre_buffer=False)
            metadata = self._file.metadata
            _require(self._file.schema_arrow.equals(SCHEMA), "its columns are not those of an archive")
            _require([*(metadata.metadata or ())] == [FOOTER_KEY], "its footer has other keys than replicad")
            self.footer = footer = parse_footer(metadata.metadata[FOOTER_KEY])
            self._tree = tree_from_edge(footer.first, footer.edge)
        self.first_root = self._tree.root()  # of the log before the file
        _require(footer.first == name.first, f"it begins at offset {footer.first}, not at that of its name")
        _require(metadata.num_rows == footer.end - footer.first > 0, "rows are missing or were added", check="size")
        origin = footer.consistency.checkpoint.origin
        _require(folder_of(origin) == name.folder, f"it belongs to the log {origin[:200]!r}", check="origin")

    def check_encoding(self) -> None:
        """Check that other engines get the same rows. This is needless if the log has the file's SHA-256."""
        check_structure(self._content, BytesIO(_model()))

    def has_id(self, record_id: str) -> bool:
        """Return whether a row has this id. That reads only one column, and verifies nothing."""
        with _refusing_damage():
            chunks = self._file.iter_batches(CHUNK_RECORDS, columns=["id"], use_threads=False)
            return any(pc.any(pc.equal(chunk["id"], record_id)).as_py() for chunk in chunks)

    def ids_with_key(self, key: str) -> list[str]:
        """Return the ids of a source's records with this key. It reads as :meth:`has_id` does."""
        record_ids: list[str] = []
        with _refusing_damage():
            for chunk in self._file.iter_batches(CHUNK_RECORDS, columns=["id"], use_threads=False):
                record_ids += chunk["id"].filter(pc.starts_with(chunk["id"], f"{name_of(key)}~")).to_pylist()
        return [record_id for record_id in record_ids if has_key(record_id, key=key)]

    def batches(self) -> Iterator[Archived]:
        """Yield all batches. Only the end shows that they are those of the footer's checkpoint."""
        tree, footer = self._tree.copy(), self.footer
        with _refusing_damage():
            for index in range(self._file.metadata.num_row_groups):
                yield from self._group(index, tree)
        _require(tree.size == footer.end, "rows are missing or were added", check="size")
        is_covered = tree.root() == footer.root and footer.consistency.covers(footer.root)
        _require(is_covered, "its rows were changed: their root is not that of its checkpoint", check="root")

    def _group(self, index: int, tree: Tree) -> Iterator[Archived]:
        group, first = self._file.metadata.row_group(index), tree.size
        is_bounded = (
            0 < group.num_rows <= 2 * GROUP_RECORDS + CHUNK_RECORDS and group.total_byte_size <= MAX_GROUP_BYTES
        )
        _require(is_bounded, "it has an empty or oversized row group")
        rows: list[list[Any]] = [[] for _ in _Rows._fields]  # that are in no batch yet
        extremes: dict[str, list[Any]] = {name: [] for name in STATISTICS}
        count = max(1, min(CHUNK_RECORDS, group.num_rows * CHUNK_BYTES // max(1, group.total_byte_size)))
        for chunk in self._file.iter_batches(count, row_groups=[index], use_threads=False):
            at = len(rows[0])
            lists: Sequence[list[Any]] = self._lists(chunk, tree.size + at)
            for own, more in zip(rows, lists, strict=True):
                own.extend(more)
            for name, values in extremes.items():
                values.extend(
                    pc.min_max(chunk[name].cast(pa.int64()) if name == "time" else chunk[name]).as_py().values()
                )
            start = 0
            for last, seal in _seals(chunk):
                yield self._batch(_Rows(*(each[start : at + last + 1] for each in rows)), seal, tree)
                start = at + last + 1
            for each in rows:
                del each[:start]
        _require(not rows[0] and tree.size - first == group.num_rows, "its last rows have no signature")
        _check_statistics(group, extremes)

    def _lists(self, chunk: Any, first: int) -> _Rows:
        chunk.validate(full=True)  # also that text is UTF-8
        times_us, data = chunk["time"].cast(pa.int64()), chunk["data"]
        times_ms = pc.divide(times_us, 1000)
        offsets = chunk["log_offset"].to_pylist()
        _require(offsets == list(range(first, first + len(chunk))), "rows are missing, repeated or out of order")
        for column, is_canonical in {
            "cluster": pc.equal(chunk["cluster"], self._name.cluster),
            "time": pc.equal(pc.multiply(times_ms, 1000), times_us),
            "salt": pc.equal(pc.binary_length(chunk["salt"]), SALT_BYTES),
            "text": pc.xor(chunk["text"].is_null(), data.is_null()),
            "signer": pc.equal(chunk["signer"].is_null(), chunk["batch_records"].is_null()),
            "signature": pc.equal(chunk["signature"].is_null(), chunk["batch_records"].is_null()),
        }.items():
            _require(pc.all(is_canonical).as_py(), f"the column {column} was changed")
        _require(not any(map(_is_utf8, data.drop_null().to_pylist())), "the column data has a payload that is text")
        payloads = pc.coalesce(chunk["text"].cast(pa.binary()), data)
        columns = (chunk["salt"], chunk["epoch"], times_ms, chunk["leaf_version"])
        ids, authors = chunk["id"].to_pylist(), chunk["author"].to_pylist()
        return _Rows(ids, authors, payloads.to_pylist(), _headers(chunk["headers"]), *(c.to_pylist() for c in columns))

    def _batch(self, rows: _Rows, seal: tuple[int, str, bytes], tree: Tree) -> Archived:
        (count, signer, signature), first = seal, tree.size
        shared = (rows.epochs, rows.times_ms, rows.versions)
        is_batch = count == len(rows.ids) and all(each.count(each[0]) == count for each in shared)
        _require(is_batch, f"the rows from offset {first} on are not those of a batch")
        epoch, time_ms, version = (each[0] for each in shared)
        _require(day_of(time_ms) == self._name.day, f"offset {first} is not of the day in its path", check="path")
        parts, at = [], 0
        for author, same in groupby(rows.authors):
            own = slice(at, at := at + len(list(same)))
            parts.append(Part(Messages(rows.ids[own], rows.payloads[own], rows.headers[own], 0), author))
        salts = b"".join(rows.salts)
        records = make_records(parts, salts, first_offset=first, epoch=epoch, time_ms=time_ms, version=version)
        tree.append(leaf_hashes(records.leaves))
        return Archived(Batch(epoch, first, count, time_ms, tree.root(), signer, signature, b""), records, rows.ids)


@cache
def _model() -> bytes:
    """Return a file with one row."""
    row = ["", 0, 0, 0, "", "", [], None, None, b"", 0, None, None, None]
    pq.write_table(pa.table([[each] for each in row], schema=SCHEMA), content := BytesIO(), **OPTIONS)
    return content.getvalue()


def _seals(chunk: Any) -> Iterator[tuple[int, tuple[int, str, bytes]]]:
    """Yield the index of each batch's last row, and its last three columns."""
    indexes = pc.indices_nonzero(chunk["batch_records"].is_valid())
    columns = (chunk[name].take(indexes).to_pylist() for name in ("batch_records", "signer", "signature"))
    return zip(indexes.to_pylist(), zip(*columns, strict=True), strict=True)


def _headers(column: Any) -> list[bytes]:
    """Return the encoded headers of each row."""

    @lru_cache(4096)
    def encoded(keys: tuple[str, ...], values: tuple[str, ...]) -> bytes:
        _require(all(key < following for key, following in pairwise(keys)), "the keys of headers are not sorted")
        return encode_headers(dict(zip(keys, values, strict=True)))

    keys, values = tuple(column.keys.to_pylist()), tuple(column.items.to_pylist())
    return [encoded(keys[start:stop], values[start:stop]) for start, stop in pairwise(column.offsets.to_pylist())]


def _check_statistics(group: Any, extremes: dict[str, list[Any]]) -> None:
    """Check all that lets an engine skip a row group or a page."""
    for column in map(group.column, range(group.num_columns)):
        name, found = column.path_in_schema, column.statistics
        is_right = not (column.has_column_index or column.has_offset_index or getattr(column, "bloom_filter_offset", 0))
        if values := [each.encode() if isinstance(each, str) else each for each in extremes.get(name, ())]:
            claimed = found and (found.min_raw, found.max_raw, found.null_count or 0, found.distinct_count or 0)
            is_right &= claimed == (min(values), max(values), 0, 0)
        else:
            is_right &= found is None
        _require(is_right, f"the statistics of {name} are wrong, so a query can miss rows", check="statistics")


def _require(condition: bool, text: str, *, check: str = "format") -> None:
    if not condition:
        raise VerificationError(check, text)


@contextmanager
def _refusing_damage() -> Iterator[None]:
    try:
        yield
    except (pa.ArrowException, OSError, ValueError, OverflowError, struct.error) as exc:
        if isinstance(exc, OSError) and exc.errno not in (None, errno.EINVAL, errno.ESPIPE):  # of the disk
            raise
        raise VerificationError("format", f"it is damaged: {' '.join(str(exc).split())[:200]}") from exc
