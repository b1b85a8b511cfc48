"""Test deduplication on real nodes whose ID index has many generations."""

import sys
from pathlib import Path

from replicad.client import Client, NewMessage, Posted
from replicad.dev import DevCluster
from replicad.dev.status import status_of
from tests.support.nodes import events, running_cluster
from tests.support.storage_log import SMALL_SCHEDULE
from tests.support.stored_blocks import execute
from tests.support.waiting import PATIENCE_S, eventually_true

WITH_SMALL_GENERATIONS = f"""
from replicad.storage.sqlite.ids import schedule
from tests.support import tuned_node
schedule.SCHEDULE = schedule.{SMALL_SCHEDULE!r}
raise SystemExit(tuned_node.main())
"""
MESSAGES = [NewMessage(b"event", f"event-{number}") for number in range(8 * SMALL_SCHEDULE.generation_records)]


def post_all(cluster: DevCluster) -> dict[str, int]:
    """Post the messages once all filters are built, and return their offsets."""
    eventually_true(
        lambda: not any(status_of(cluster.layout, node).progress for node in cluster.nodes),
        what="the filters are built",
    )
    with Client([node.address for node in cluster.nodes], token=cluster.layout.token, timeout_s=PATIENCE_S) as client:
        assert client.status().id_filter_capacity > len(MESSAGES)
        batches = client.post_many(MESSAGES, write_concern="all")
        return {result.id: result.offset for batch in batches for result in batch if isinstance(result, Posted)}


def test_retries_are_deduplicated_after_a_crash_that_corrupts_the_index(tmp_path: Path) -> None:
    command = [sys.executable, "-c", WITH_SMALL_GENERATIONS]
    with running_cluster(tmp_path, nodes=3, settings={"limits": {"scrub_rate": 0}}, command=command) as cluster:
        offsets = post_all(cluster)
        assert len(offsets) == len(MESSAGES)
        cluster.kill()
        for node in cluster.nodes:
            execute(node.data_dir / "log.db", "DELETE FROM id_buckets WHERE number = 70")
        cluster.start(timeout_s=PATIENCE_S)
        # Without a scrub or a lookup, only building the filters can detect the missing row.
        eventually_true(lambda: all("repaired" in events(node) for node in cluster.nodes), what="the index is repaired")
        assert post_all(cluster) == offsets
