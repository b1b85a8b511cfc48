"""Tests for batch verification. Each rejection has a distinct reason and leaves the caller's tree unchanged."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from hashlib import sha256

import pytest

from replicad.errors import PeerError
from replicad.log.batch import Append, Batch, signed_bytes
from replicad.log.body import decode_records, encode_records
from replicad.log.check import check_batch, check_records
from replicad.log.keyring import Keyring, TrustedKey
from replicad.log.record import LEAF_HEAD, Messages, Records, encode_headers
from replicad.log.tree import Tree, leaf_hashes
from replicad.log.voters import EpochLists
from tests.support.builders import CLUSTER, LogBuilder, keyring, messages, signer
from tests.support.golden import GOLDEN_BATCH


def check(
    batch: Batch,
    *,
    tree: Tree | None = None,
    last_epoch: int = 0,
    cluster: str = CLUSTER,
    keys: Keyring | None = None,
) -> tuple[Append, Tree]:
    return check_batch(
        batch,
        tree=tree or Tree(),
        last_epoch=last_epoch,
        cluster=cluster,
        keyring=keys or keyring(),
    )


def signed(batch: Batch, records: Records | None = None, *, root: bytes | None = None) -> Batch:
    """The log's first batch with these records, signed again by its signer, as a faulty master would do.

    Without ``root``, it has the root of its records.
    """
    body = batch.body if records is None else encode_records(records)
    after = Tree()
    after.append(leaf_hashes(decode_records(body).leaves))
    batch = replace(batch, body=body, root=root or after.root())
    statement = signed_bytes(batch, cluster=CLUSTER)
    return replace(batch, signature=signer(batch.signer).sign(statement))


def refusal(attempt: Callable[[], object]) -> str:
    """The reason of the PeerError that ``attempt`` ends with."""
    with pytest.raises(PeerError) as caught:
        attempt()
    return caught.value.reason


# --- accepted ---------------------------------------------------------------------------------------------------


def test_the_golden_batch_passes_and_yields_the_append_of_its_sealer() -> None:
    append, tree = check(GOLDEN_BATCH)
    assert append.batch is GOLDEN_BATCH
    assert append.ids == ["id-1", "id-2", "id-3"]
    assert (tree.size, tree.root()) == (3, GOLDEN_BATCH.root)


def test_a_whole_log_passes_batch_by_batch_with_the_tiles_its_sealer_made() -> None:
    log = LogBuilder("n1")
    log.add_epoch(1)
    for count in (100, 154, 1, 1, 300):
        log.add(count)
    log.add_epoch(4, node="n2")
    log.add(5)
    tree, last_epoch = Tree(), 0
    for append in log.appends:
        checked, tree = check(append.batch, tree=tree, last_epoch=last_epoch)
        last_epoch = append.batch.epoch
        assert checked == append
    assert tree.root() == log.tree.root()


def test_a_valid_batch_leaves_the_tree_of_the_caller_unchanged() -> None:
    tree = Tree()
    check(GOLDEN_BATCH, tree=tree)
    assert (tree.size, tree.root()) == (0, Tree().root())


def test_a_later_batch_may_have_any_equal_or_higher_epoch() -> None:
    log = LogBuilder(epoch=3)
    log.add()
    before = log.tree.copy()
    batch = log.fork(epoch=3).add().batch
    check(batch, tree=before, last_epoch=3)
    later = log.fork(epoch=9).add().batch
    check(later, tree=before, last_epoch=3)


# --- refused ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [0, 1, 3, 4])
def test_batch_that_does_not_start_where_the_log_ends_is_rejected_as_a_gap(size: int) -> None:
    log = LogBuilder()
    log.add(2)
    batch = log.add(1).batch
    other = LogBuilder()
    if size:
        other.add(size)
    assert refusal(lambda: check(batch, tree=other.tree, last_epoch=1)) == "gap"


def test_batch_of_a_lower_epoch_than_the_last_record_is_rejected() -> None:
    assert refusal(lambda: check(GOLDEN_BATCH, last_epoch=4)) == "epoch"


def test_epoch_zero_is_invalid() -> None:
    assert refusal(lambda: check(LogBuilder(epoch=0).add().batch)) == "epoch"


def test_batch_signed_by_an_unknown_node_is_rejected() -> None:
    assert refusal(lambda: check(GOLDEN_BATCH, keys=keyring(["n2", "n3"]))) == "signer"


def test_a_batch_of_another_cluster_does_not_verify() -> None:
    assert refusal(lambda: check(GOLDEN_BATCH, cluster="other")) == "signature"
    assert refusal(lambda: check(LogBuilder(cluster="other").add().batch)) == "signature"


def test_all_empty_header_list_is_rejected_as_not_canonical() -> None:
    batch = LogBuilder().add(2).batch
    records = decode_records(batch.body)
    assert refusal(lambda: check(signed(batch, replace(records, headers=[b"", b""])))) == "malformed"


def test_a_batch_with_the_name_of_another_node_does_not_verify() -> None:
    assert refusal(lambda: check(replace(GOLDEN_BATCH, signer="n2"))) == "signature"


def test_a_batch_with_the_key_of_another_node_does_not_verify() -> None:
    assert (
        refusal(lambda: check(GOLDEN_BATCH, keys=Keyring({"n1": [TrustedKey("n2s", signer("n2").verifier)]})))
        == "signature"
    )


@pytest.mark.parametrize("signature", [b"", b"x", bytes(63), bytes(64), bytes(65), GOLDEN_BATCH.signature + b"\x00"])
def test_malformed_signature_is_rejected(signature: bytes) -> None:
    assert refusal(lambda: check(replace(GOLDEN_BATCH, signature=signature))) == "signature"


@pytest.mark.parametrize(
    "change",
    [
        {"epoch": 4},
        {"count": 2},
        {"count": 4},
        {"time_ms": 1_700_000_000_001},
        {"root": bytes(32)},
    ],
)
def test_a_changed_position_does_not_verify(change: dict[str, int | bytes]) -> None:
    assert refusal(lambda: check(replace(GOLDEN_BATCH, **change))) == "signature"  # type: ignore[arg-type]


def test_the_signature_of_another_batch_of_the_same_master_does_not_verify() -> None:
    log = LogBuilder()
    first, second = log.add(2).batch, log.fork().add(2).batch
    assert refusal(lambda: check(replace(first, signature=second.signature))) == "signature"


def test_batch_of_another_history_is_rejected_by_its_root() -> None:
    log = LogBuilder()
    other = log.fork(seed=1)
    log.add(2)
    other.add(2)
    batch = log.add(1).batch
    assert refusal(lambda: check(batch, tree=other.tree, last_epoch=1)) == "root"


def test_signed_root_that_does_not_match_the_records_is_rejected() -> None:
    assert signed(GOLDEN_BATCH) == GOLDEN_BATCH
    assert refusal(lambda: check(signed(GOLDEN_BATCH, root=bytes(32)))) == "root"


# --- invalid records with a valid signature ---------------------------------------------------------------------


def faulty(change: Callable[[Records], Records], batch: Batch = GOLDEN_BATCH) -> Batch:
    """A batch with changed records and a valid signature."""
    return signed(batch, change(decode_records(batch.body)))


def replaced(items: object, at: int, item: bytes) -> list[bytes]:
    assert isinstance(items, list)
    return [*items[:at], item, *items[at + 1 :]]


@pytest.mark.parametrize("count", [1, 2, 4])
def test_a_wrong_record_count_is_malformed(count: int) -> None:
    assert refusal(lambda: check(signed(replace(GOLDEN_BATCH, count=count)))) == "malformed"


def test_an_empty_batch_is_malformed() -> None:
    empty = signed(replace(GOLDEN_BATCH, count=0), Records([], b"", [], []))
    assert refusal(lambda: check(empty)) == "malformed"


@pytest.mark.parametrize("body", [b"", b"\xff", GOLDEN_BATCH.body[:-1], GOLDEN_BATCH.body + b"\x0a"])
def test_a_body_that_does_not_decode_is_malformed(body: bytes) -> None:
    assert refusal(lambda: check(replace(GOLDEN_BATCH, body=body))) == "malformed"


@pytest.mark.parametrize("at", [0, 1, 2])
@pytest.mark.parametrize("byte", [0, 8, 16, 24])  # the last bytes of version, epoch, offset and time
def test_leaf_of_another_version_epoch_offset_or_time_is_rejected(at: int, byte: int) -> None:
    def change(records: Records) -> Records:
        leaf = bytearray(records.leaves[at])
        leaf[byte] ^= 1
        return replace(records, leaves=replaced(records.leaves, at, bytes(leaf)))

    assert refusal(lambda: check(faulty(change))) == "leaf"


@pytest.mark.parametrize("length", [0, 24, 25, LEAF_HEAD.size - 1, LEAF_HEAD.size, LEAF_HEAD.size + 1])
def test_truncated_leaf_is_rejected(length: int) -> None:
    def change(records: Records) -> Records:
        return replace(records, leaves=replaced(records.leaves, 1, records.leaves[1][:length]))

    assert refusal(lambda: check(faulty(change))) == "leaf"


def test_leaf_with_trailing_bytes_is_rejected() -> None:
    def change(records: Records) -> Records:
        return replace(records, leaves=replaced(records.leaves, 2, records.leaves[2] + b"x"))

    assert refusal(lambda: check(faulty(change))) == "leaf"


def test_leaf_without_an_id_is_rejected() -> None:
    def change(records: Records) -> Records:
        leaf = bytearray(records.leaves[0])
        leaf[LEAF_HEAD.size - 2 : LEAF_HEAD.size] = bytes((0, len(leaf) - LEAF_HEAD.size))
        return replace(records, leaves=replaced(records.leaves, 0, bytes(leaf)))

    assert refusal(lambda: check(faulty(change))) == "leaf"


def test_id_that_is_not_ascii_is_rejected() -> None:
    def change(records: Records) -> Records:
        leaf = bytearray(records.leaves[0])
        leaf[LEAF_HEAD.size] = 0xE9
        return replace(records, leaves=replaced(records.leaves, 0, bytes(leaf)))

    assert refusal(lambda: check(faulty(change))) == "leaf"


@pytest.mark.parametrize("payload", [b"", b"hell", b"hello\x00", b"hellp"])
def test_payload_that_does_not_match_its_leaf_is_rejected(payload: bytes) -> None:
    def change(records: Records) -> Records:
        return replace(records, payloads=replaced(records.payloads, 0, payload))

    assert refusal(lambda: check(faulty(change))) == "payload"


def test_wrong_payload_length_in_the_leaf_is_rejected() -> None:
    def change(records: Records) -> Records:
        leaf = bytearray(records.leaves[0])
        leaf[28] ^= 1
        return replace(records, leaves=replaced(records.leaves, 0, bytes(leaf)))

    assert refusal(lambda: check(faulty(change))) == "payload"


def test_salt_that_does_not_match_its_leaf_is_rejected() -> None:
    for at in (0, 15, 16, 47):

        def change(records: Records, at: int = at) -> Records:
            salts = bytearray(records.salts)
            salts[at] ^= 0x80
            return replace(records, salts=bytes(salts))

        assert refusal(lambda change=change: check(faulty(change))) == "payload"  # type: ignore[misc]


def test_headers_that_do_not_match_their_leaf_are_rejected() -> None:
    def change_one(records: Records) -> Records:
        return replace(records, headers=replaced(records.headers, 0, encode_headers({"a": "y"})))

    def add_one(records: Records) -> Records:
        return replace(records, headers=replaced(records.headers, 2, records.headers[0]))

    def drop_all(records: Records) -> Records:
        return replace(records, headers=[])

    for change in (change_one, add_one, drop_all):
        assert refusal(lambda change=change: check(faulty(change))) == "headers"  # type: ignore[misc]


def test_headers_added_to_a_batch_without_headers_are_rejected() -> None:
    batch = LogBuilder(epoch=1).add(2).batch

    def change(records: Records) -> Records:
        return replace(records, headers=[b"", encode_headers({"k": "v"})])

    assert refusal(lambda: check(faulty(change, batch))) == "headers"


def test_records_in_another_order_are_rejected() -> None:
    def change(records: Records) -> Records:
        salts = records.salts
        return Records(
            [records.leaves[1], records.leaves[0], records.leaves[2]],
            salts[16:32] + salts[:16] + salts[32:],
            [records.payloads[1], records.payloads[0], records.payloads[2]],
            [records.headers[1], records.headers[0], records.headers[2]],
        )

    assert refusal(lambda: check(faulty(change))) == "leaf"


@pytest.mark.parametrize("field", ["leaves", "payloads", "headers"])
def test_a_missing_record_part_is_malformed(field: str) -> None:
    records = decode_records(GOLDEN_BATCH.body)
    body = encode_records(replace(records, **{field: getattr(records, field)[:-1]}))
    assert refusal(lambda: check(replace(GOLDEN_BATCH, body=body))) == "malformed"


def test_missing_salts_are_malformed() -> None:
    body = encode_records(replace(decode_records(GOLDEN_BATCH.body), salts=bytes(47)))
    assert refusal(lambda: check(replace(GOLDEN_BATCH, body=body))) == "malformed"


def test_rejected_batch_leaves_the_tree_of_the_caller_unchanged() -> None:
    log = LogBuilder()
    log.add(300)
    tree, root = log.tree.copy(), log.tree.root()
    batch = log.add(3).batch
    wrong_root = signed(batch, root=bytes(32))
    wrong_body = replace(batch, body=GOLDEN_BATCH.body)
    for bad, reason in (
        (replace(batch, first_offset=9), "gap"),
        (replace(batch, signature=bytes(64)), "signature"),
        (wrong_body, "leaf"),
        (wrong_root, "root"),
    ):
        assert refusal(lambda bad=bad: check(bad, tree=tree, last_epoch=1)) == reason  # type: ignore[misc]
        assert (tree.size, tree.root()) == (300, root)


def test_check_records_names_the_invalid_offset() -> None:
    log = LogBuilder()
    log.add(41)
    batch = log.add(3).batch
    records = decode_records(batch.body)
    payloads = replaced(records.payloads, 1, b"forged")
    with pytest.raises(PeerError, match="payload at offset 42 does not match"):
        check_records(batch, replace(records, payloads=payloads))


def test_check_records_uses_the_salt_of_each_record() -> None:
    payload = b"same"
    append = LogBuilder().add_messages(Messages(["a", "b"], [payload, payload], [], 8))
    records = decode_records(append.batch.body)
    assert check_records(append.batch, records) == ["a", "b"]
    digests = [leaf[29:61] for leaf in records.leaves]
    assert digests == [sha256(records.salts[at : at + 16] + payload).digest() for at in (0, 16)]


# --- an epoch's first record ------------------------------------------------------------------------------------


def first_batch(payload: bytes, *, message_id: str = "replicad:epoch:2") -> Batch:
    """Return the first batch of a log, in epoch 2, with this first record."""
    log = LogBuilder("n1", epoch=2)
    return log.add_messages(messages(message_id, payloads=[payload]), author="node:n1").batch


def test_the_append_carries_the_voters_of_an_epoch_record() -> None:
    lists = EpochLists(("n1", "n4"), (("n1", "n2", "n3"),))
    assert check(first_batch(lists.encode()))[0].lists == lists
    assert check(first_batch(b""))[0].lists is None, "a record of release 0.1 says nothing"


@pytest.mark.parametrize("payload", [b"{}", b'{"voters":["n2","n1"]}', b'{"voters":["n1"]} ', b"x" * 100_000])
def test_an_epoch_record_with_an_invalid_voter_list_is_malformed(payload: bytes) -> None:
    assert refusal(lambda: check(first_batch(payload))) == "malformed"


def test_only_the_first_record_of_an_epoch_is_parsed_for_voters() -> None:
    assert check(first_batch(b"{}", message_id="a message"))[0].lists is None
    assert check(first_batch(b"{}"), last_epoch=2)[0].lists is None
