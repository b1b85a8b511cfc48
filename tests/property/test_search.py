"""For any records and any filter, the index finds what a plain scan finds, and the prefilter hides no match."""

from __future__ import annotations

import tempfile
from contextlib import closing
from itertools import pairwise
from pathlib import Path

from hypothesis import example, given
from hypothesis import strategies as st

from replicad.config.tuning import Tuning
from replicad.log.block import Block, Stamp
from replicad.log.record import encode_headers
from replicad.log.source_ids import name_of
from replicad.log.words import words_in, words_of
from replicad.services.search.blocks import IndexLimits
from replicad.services.search.prefilter import Prefilter
from replicad.services.search.searching import SearchLimits
from replicad.wire.filters import Filter
from replicad.wire.records import block_records
from tests.support.searching import SearchedLog

PIECES = ["anna", "Root", "7", "é", "\\u00e9", "\\n", "\\", " ", " ", "/", '"', "“", "§any", "AND", "*", "\0"]
PIECES += ["e\u0301", "\u0301", "\x1b[1m"]
texts = st.lists(st.sampled_from(PIECES), max_size=6).map("".join)
payloads = st.tuples(texts.map(str.encode), st.binary(max_size=2), texts.map(str.encode)).map(b"".join)
headers = st.dictionaries(st.sampled_from(["a", "b", "replicad:encrypted"]), st.sampled_from(["", "1"]), max_size=2)
authors, times = st.sampled_from(["shop", "bank"]), st.integers(0, 4)
batches = st.tuples(st.lists(st.tuples(payloads, headers), min_size=1, max_size=7), authors, times)
wanted_texts = st.sampled_from(["anna", "root", "É", "é", "7", "and", "any"]) | texts.filter(words_in)
filters = st.builds(
    Filter,
    id=st.sampled_from(["", "", "", "id-3"]),
    author=st.just("") | authors,
    headers=st.just({}) | headers,
    since_ms=st.just(0) | times,
    until_ms=st.just(9) | times,
    texts=st.lists(wanted_texts, max_size=2).map(tuple),
)
small = st.integers(1, 5)


@given(st.lists(batches, min_size=3, max_size=10), st.lists(filters, min_size=5, max_size=10), st.data())
def test_the_index_and_a_scan_agree(
    log_batches: list[tuple[list[tuple[bytes, dict[str, str]]], str, int]], matches: list[Filter], data: st.DataObject
) -> None:
    index_limits = IndexLimits(
        file_records=data.draw(st.integers(3, 20)),
        step_bytes=300,
        words_bytes=20,
        block_records=data.draw(small),
        look_up_blocks=data.draw(small),
    )
    limits = SearchLimits(
        step_work=0,
        call_work=data.draw(st.sampled_from([1, 1 << 20])),
        pause_s=data.draw(st.sampled_from([0, 1])),
    )
    with tempfile.TemporaryDirectory() as directory, closing(SearchedLog(Path(directory), index_limits, limits)) as log:
        log.tuning = Tuning(read_bytes=data.draw(st.sampled_from([1, 200, 1 << 20])))
        log.restart(words=data.draw(st.sampled_from([True, True, False])))
        for batch, author, time_ms in log_batches:
            log.add(batch, author=author, time_ms=time_ms)
            if (step := data.draw(st.sampled_from(["build", "build", "", "close", "discard"]))) == "build":
                log.build()
            elif step:
                getattr(log.index, f"{step}_open_file")()
        if files := sorted((log.data_dir / "search").glob("*.db")):
            for file in data.draw(st.lists(st.sampled_from(files), max_size=1)):
                file.unlink()
        for match in matches:
            start, stop = data.draw(st.integers(0, 3)), max(0, len(log.records) - data.draw(st.integers(0, 3)))
            offsets, limit = range(start, stop)[:: data.draw(st.sampled_from([1, -1]))], data.draw(small)
            wanted = [offset for offset in offsets if match.matches(log.records[offset])]
            assert log.search(match, offsets, limit=limit) == wanted
            assert log.search(match, offsets, limit=limit, scan=True) == wanted


# Each of these gives a payload words that are not among its bytes. The Kelvin sign is normalized to the letter K.
DISGUISED = ["\\u0041nna", "\\\\u0061b", "\\u005cu0062c", "\\ud840\\udc00", "\u212aey", "e\u0301", "ROOT"]
pieces = st.sampled_from([*PIECES, *DISGUISED]).map(str.encode) | st.text(max_size=2).map(str.encode)
any_payloads = st.lists(pieces | st.binary(max_size=2), max_size=4).map(b"".join)
any_headers = headers | st.dictionaries(st.text(min_size=1, max_size=2), st.text(max_size=2), max_size=3)
keys = st.text("a:% é", min_size=1, max_size=3)
rows = st.tuples(keys, any_headers, any_payloads, st.sampled_from(["shop", "é"]), times)


@given(st.lists(rows, min_size=1, max_size=6))
@example([("a", {}, payload.encode(), "shop", 0) for payload in DISGUISED])
def test_the_prefilter_passes_every_match(block_rows: list[tuple[str, dict[str, str], bytes, str, int]]) -> None:
    """The filters are made of the records, because random ones would seldom match."""
    row_keys, row_headers, row_payloads, _, _ = zip(*block_rows, strict=True)
    ids = [key if key.isascii() and index % 2 else f"{name_of(key)}~{'0' * 24}" for index, key in enumerate(row_keys)]
    stamps = [Stamp(2, 1, time_ms, author.encode()) for *_, author, time_ms in block_rows]
    block = Block(70, list(map(str.encode, ids)), list(map(encode_headers, row_headers)), row_payloads, stamps, b"")
    records = block_records(block, commit_size=0)
    matches = []
    for key, record in zip(row_keys, records, strict=True):
        words = tuple(filter(words_in, words_of(record.payload).upper().decode().split()))
        matches += [Filter(texts=(word,)) for word in words]
        matches += [Filter(texts=(" ".join(phrase),)) for phrase in pairwise(words)]
        matches += [Filter(headers={name: value}) for name, value in record.headers.items()]
        matches.append(Filter(id=key))
        matches.append(
            Filter(record.id, record.author, record.headers, record.time_ms, record.time_ms + 1, texts=words)
        )
    for match in matches:
        passed = Prefilter(match).offsets(block.encode())
        assert passed == sorted(set(passed))
        assert {record.offset for record in records if match.matches(record)} <= set(passed), match
