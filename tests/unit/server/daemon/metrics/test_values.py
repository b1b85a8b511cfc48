"""Tests for metric values, their text format and their documentation page."""

from __future__ import annotations

import os
from pathlib import Path
from unittest.mock import Mock

from replicad.errors import SERVICE_ERRORS, Applied, IdConflict, OutcomeUnknown, Unavailable
from replicad.log.results import FrameResult, Run
from replicad.process import exposition
from replicad.process.histogram import Histogram
from replicad.server.daemon.services import all_metrics
from replicad.server.services.post.counts import CODES, PostCounts
from replicad.storage.last_backup import LAST_BACKUP_NAME, last_backup_s, record_backup
from scripts.generate_metrics_table import PAGE, with_current_table
from tests.support.scraping import samples_in


def test_the_table_of_metrics_is_current() -> None:
    assert PAGE.read_text() == with_current_table(PAGE.read_text()), "run scripts/generate_metrics_table.py"


def test_buckets_are_cumulative_and_an_absent_value_has_no_sample() -> None:
    syncs = Histogram()
    for duration_s, count in ((0.5, 3), (0.75, 2), (60.0, 1)):
        syncs.observe(duration_s, count)
    values = dict.fromkeys(each.name for each in all_metrics()) | {"sync_duration_seconds": syncs}
    found = samples_in(exposition.text_of(all_metrics(), values).decode())
    buckets = [found[f'sync_duration_seconds_bucket{{le="{le}"}}'] for le in ("0.25", "0.5", "1.0", "10.0", "+Inf")]
    assert buckets == [0, 3, 5, 5, 6]
    assert (found["sync_duration_seconds_count"], found["sync_duration_seconds_sum"]) == (6, 63.0)
    assert all(name.startswith(("sync_duration_seconds_", "process_")) for name in found)


def test_the_process_is_reported_without_proc_stat(tmp_path: Path) -> None:
    (tmp_path / "self").symlink_to("/proc/self")
    found = exposition._ProcessMetrics(proc=str(tmp_path), registry=None).collect()
    assert "process_resident_memory_bytes" in [family.name for family in found]


def test_each_message_of_a_frame_counts_once_by_its_code() -> None:
    counts = PostCounts(Mock())
    mixed = FrameResult(runs=[Run(0, 5, 10, False), Run(5, 2, 3, True)], errors=[(7, IdConflict())])
    for result in (mixed, FrameResult(error=Unavailable()), FrameResult(error=OutcomeUnknown())):
        counts.completed(result, messages=8, write_concern="all", duration_s=0.5)
    assert +counts.by_code == {200: 5, 409: 3, 503: 8, 500: 8}
    assert (sum(counts.durations["all"].counts), counts.durations["all"].sum_s) == (16, 8.0)


def test_every_post_result_counter_exists_from_the_start() -> None:
    of_posts = {error.code for error in SERVICE_ERRORS.values() if error.applied is not Applied.NOT_A_POST}
    assert set(CODES) == {200} | of_posts - {401, 403}  # these are rejected before any message is read


def test_the_backup_time_file_replaces_a_link_and_gets_the_directory_owner(tmp_path: Path) -> None:
    data_dir, other = tmp_path / "data", tmp_path / "other"
    data_dir.mkdir()
    if os.geteuid() == 0:
        os.chown(data_dir, 12345, 12345)
    assert last_backup_s(data_dir) is None
    other.write_text("not a time")
    (data_dir / LAST_BACKUP_NAME).symlink_to(other)
    assert last_backup_s(data_dir) is None

    record_backup(data_dir, 1_800_000_000.5)

    assert (last_backup_s(data_dir), other.read_text()) == (1_800_000_000, "not a time")
    assert (data_dir / LAST_BACKUP_NAME).lstat().st_uid == data_dir.stat().st_uid
