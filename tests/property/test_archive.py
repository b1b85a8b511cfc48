"""Property tests that any log round-trips through the Parquet archive."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from replicad.storage.sqlite.reader import LogReader

pytest.importorskip("pyarrow", reason="only with the extra archive")

from hypothesis import given, settings
from hypothesis import strategies as st

from replicad.archive import parquet
from replicad.archive.reading import ArchiveReader, verify
from replicad.archive.receipt import receipt_of
from replicad.archive.target import Directory
from replicad.archive.verify import VerifyOptions
from replicad.errors import CommandRejected
from replicad.log.receipt import verify_receipt
from replicad.log.record import ENCRYPTION_HEADER
from replicad.log.seal import Part
from replicad.storage.trust_anchors import TrustAnchors
from replicad.storage.verify import verify_directory
from tests.support.archives import policy_for, restore, trusting, write_file
from tests.support.builders import CLUSTER, LogBuilder, keyring, messages

PAYLOADS = st.binary() | st.text().map(str.encode) | st.sampled_from([b"\xed\xa0\x80", b"\xc0\x80", b"\xef\xbb\xbf\0"])
HEADERS = st.dictionaries(st.text(min_size=1, max_size=8) | st.just(ENCRYPTION_HEADER), st.text(max_size=8), max_size=3)
RECORDS = st.lists(st.tuples(PAYLOADS, HEADERS, st.sampled_from(["a", "müller", ""])), min_size=1, max_size=6)


@given(
    batches=st.lists(st.tuples(RECORDS, st.booleans(), st.booleans()), min_size=1, max_size=8),
    filler=st.sampled_from([1, 255, 256, 300]),
    group=st.integers(1, 8),
    chunk=st.integers(1, 4),
)
@settings(max_examples=settings().max_examples // 3)  # each one writes and restores files
def test_batches_round_trip_byte_for_byte(
    batches: Sequence[tuple[list[tuple[bytes, dict[str, str], str]], bool, bool]], filler: int, group: int, chunk: int
) -> None:
    log, firsts = LogBuilder(), [0]
    log.version = 1  # until the first new epoch, as in a log that began before release 0.4
    log.add(filler)
    for records, is_new_epoch, is_new_file in batches:
        firsts += [log.size] * is_new_file
        if is_new_epoch:
            log.add_epoch(log.epoch + 1, node=f"n{log.epoch % 3 + 1}")
            log.version = 2
        ids = [f"id {log.size + index}" for index in range(len(records))]
        parts = zip(ids, records, strict=True)
        log.add_parts([Part(messages(each, payloads=[data], headers=[pairs]), by) for each, (data, pairs, by) in parts])
    with TemporaryDirectory() as name:
        root = Path(name, "archive")
        target = Directory(root)
        backup = Path(name, "log.backup")
        for first, end in zip(firsts, [*firsts[1:], log.size], strict=True):
            note = write_file(root, log, first, end, group_records=group * 200, chunk_bytes=chunk * 300)
            with target.open(note.name.path) as content:
                in_small_chunks = list(parquet.FileReader(content, note.name, chunk_bytes=chunk * 300).batches())
                assert in_small_chunks == list(parquet.FileReader(content, note.name).batches())
        report = verify(target, VerifyOptions(trusting(), keyring()))
        assert report.problems == []
        restore(root, backup, VerifyOptions(trusting()))
        found = verify_directory(backup, cluster=CLUSTER, keyring=keyring(), trust_anchors=TrustAnchors(trusting()))
        assert (found.fault, found.proof.size, found.root) == (None, log.size, log.tree.root())
        with closing(LogReader(backup)) as reader:
            assert reader.read(0, max_bytes=1 << 30) == [each.batch for each in log.appends]


@given(counts=st.lists(st.sampled_from([1, 2, 3, 7, 250, 256]), min_size=2, max_size=5), data=st.data())
def test_each_record_has_a_receipt_for_the_old_and_the_new_keys(counts: list[int], data: st.DataObject) -> None:
    """The last batch is not archived, so the checkpoints reach beyond the files. Only the last file has new keys."""
    log = LogBuilder()
    *batches, _ = [log.add(count).batch for count in counts]
    offset = data.draw(st.integers(0, batches[-1].end - 1))
    with TemporaryDirectory() as name:
        for batch in batches:
            log.generation = 2 if batch is batches[-1] else 1
            write_file(Path(name), log, batch.first_offset, batch.end)
        for generation, wanted in ((2, f"m-{offset:06}"), (1 if offset < batches[-1].first_offset else 2, offset)):
            reader = ArchiveReader(Directory(Path(name)), VerifyOptions(trusting(generation=generation)))
            proof, record = receipt_of(reader, wanted, pytest.fail)
            verified = verify_receipt(proof.encode(), policy_for(generation=generation), payload=record.payload)
            assert (verified.offset, record.text) == (offset, f"payload of m-{offset:06}")


def test_receipt_for_the_id_of_a_sender_is_rejected_with_the_ids_of_its_records(tmp_path: Path) -> None:
    log = LogBuilder()
    log.add_messages(messages(f"ev-1~{'a' * 24}", f"ev-10~{'b' * 24}", "ev-1~other"))
    write_file(tmp_path, log, 0)
    with pytest.raises(CommandRejected, match=r"stored as ev-1~a{24}$"):
        receipt_of(ArchiveReader(Directory(tmp_path), VerifyOptions(trusting())), "ev-1", pytest.fail)
