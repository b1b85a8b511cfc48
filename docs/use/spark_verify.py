"""Verify an archive against a checkpoint using Spark SQL.

Usage: spark-submit spark_verify.py TARGET CHECKPOINT_FILE

Fetch the checkpoint with `replicad-cli checkpoint --policy`, which verifies its signatures. The leaf and tree formats
are specified in docs/reference/formats.md.
"""

import base64
import sys
from pathlib import Path

from pyspark.sql import SparkSession

LEVELS = 10  # tree levels hashed per aggregation step (subtrees of 1,024 leaves)


def big_endian(value: str, size: int) -> str:
    return f"unhex(lpad(hex({value}), {2 * size}, '0'))"


def sha256(value: str) -> str:
    return f"unhex(sha2({value}, 256))"


def with_length(text: str, size: int) -> str:
    return f"{big_endian(f'octet_length({text})', size)} || binary({text})"


HEADERS = f"""aggregate(array_sort(map_entries(headers)), X'',
    (encoded, h) -> encoded || {with_length("h.key", 1)} || {with_length("h.value", 2)})"""
DIGESTS = " || ".join(
    [
        big_endian("length(payload)", 4),
        sha256("salt || payload"),
        sha256(f"if(leaf_version = 1 or size(headers) = 0, X'', salt) || {HEADERS}"),
    ]
)
# An erased record keeps the payload length and both digests in its only header.
ERASED_DIGESTS = "try_element_at(headers, 'replicad:erased')"
IS_ERASED = f"""(length(payload) = 0 and salt = unhex(repeat('00', 16)) and size(headers) = 1
    and length({ERASED_DIGESTS}) <=> 136 and {ERASED_DIGESTS} rlike '[0-9a-f]{{136}}')"""
# Blanking a record does not change the root, so each erased record must be listed in an erasure record.
BLANKED = f"""with orders as (
        select explode(from_json(text, 'records array<array<bigint>>').records) pair
        from log where startswith(id, 'replicad:erasure:'))
    select min(log_offset) from log left anti join orders
        on log_offset = get(pair, 0) and unix_millis(time) = get(pair, 1)
        and (not startswith(id, 'replicad:') or startswith(id, 'replicad:read:'))
    where {IS_ERASED}"""
LEAF = " || ".join(
    [
        big_endian("leaf_version", 1),
        *(big_endian(column, 8) for column in ("epoch", "log_offset", "unix_millis(time)")),
        f"if({IS_ERASED}, unhex({ERASED_DIGESTS}), {DIGESTS})",
        *(big_endian(f"octet_length({column})", 1) for column in ("id", "author")),
        "binary(id) || binary(author)",
    ]
)
# An unpaired last node is promoted unchanged, which produces the RFC 6962 tree.
SUBTREE = f"""aggregate(sequence(1, {LEVELS}), transform(array_sort(collect_list(struct(n, hash))), x -> x.hash),
    (row, level) -> transform(sequence(0, int((size(row) - 1) / 2)),
        i -> if(2 * i + 1 < size(row), {sha256("X'01' || row[2 * i] || row[2 * i + 1]")}, row[2 * i])))[0]"""
# A non-canonical row can produce the correct leaf and still be missed by queries.
IS_CANONICAL = """cluster = :cluster and day = date(time) and unix_micros(time) % 1000 = 0 and length(salt) = 16
    and (text is null) != (data is null) and not ifnull(is_valid_utf8(string(data)), false)"""


def main(target: str, checkpoint_file: str) -> str | None:
    origin, size, root = Path(checkpoint_file).read_text().splitlines()[:3]
    _, cluster, log = origin.split("/")
    spark = SparkSession.builder.config("spark.sql.session.timeZone", "UTC").getOrCreate()
    table = spark.read.parquet(target).where(f"log_offset < {int(size)}")
    rows = table.where(table.log == f"{cluster}-{log}")
    if first := rows.agg({"log_offset": "min"}).first()[0]:  # restored log: include records from earlier histories
        rows = rows.union(table.where((table.cluster == cluster) & (table.log_offset < first)))
    rows.selectExpr("*", "coalesce(binary(text), data) payload").createOrReplaceTempView("log")

    count, canonical = spark.sql(f"select count(*), count_if({IS_CANONICAL}) from log", {"cluster": cluster}).first()
    if (count, canonical) != (int(size), int(size)):
        return f"Verification failed: expected {size} records, found {count} in the archive ({canonical} well-formed)"
    leaf_hash = sha256(f"X'00' || {LEAF}")
    query = f"select log_offset n, {leaf_hash} hash from log"
    for _ in range(0, count.bit_length(), LEVELS):
        query = f"select shiftright(n, {LEVELS}) n, {SUBTREE} hash from ({query}) group by shiftright(n, {LEVELS})"
    if [bytes(row.hash) for row in spark.sql(query).collect()] != [base64.b64decode(root)]:
        return "Verification failed: the records do not match the checkpoint root"
    if (offset := spark.sql(BLANKED).first()[0]) is not None:
        return f"Verification failed: offset {offset} was erased, but the checkpoint covers no erasure record for it"
    if erased := spark.table("log").where(IS_ERASED).count():
        print(f"records erased by order: {erased}")
    print(f"{origin}: the first {size} records match the checkpoint root {base64.b64decode(root).hex()}")
    return None


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
