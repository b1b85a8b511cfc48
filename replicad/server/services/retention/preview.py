"""Preview what the retention settings would delete. Works whether the node is running or stopped."""

from __future__ import annotations

import time
from pathlib import Path

from replicad.config.model import Config, Retention
from replicad.errors import (
    DataDirectoryError,
    OffsetExpired,
    StorageError,
)
from replicad.server.services.consumers.positions import Positions
from replicad.server.services.retention import expiry
from replicad.server.services.retention.expiry import Mark
from replicad.storage.data_dir import open_log
from replicad.text.units import period_text


def preview_text(config: Config) -> str:
    """Describe how many records this node could delete now. Return "" if retention is disabled or there is no log."""
    if config.retention is None:
        return ""
    try:
        return _preview(Path(config.data_dir), config.retention)
    except (StorageError, DataDirectoryError, OffsetExpired, OSError):
        return ""


def _preview(data_dir: Path, settings: Retention) -> str:
    now_ms = time.time_ns() // 1_000_000
    with open_log(data_dir) as log:
        size = log.commit_size()
        marks = expiry.load_marks(data_dir, log, size=size)
        expired_size = expiry.expired_size(log, marks, now=Mark(now_ms, size), keep_ms=round(1000 * settings.keep_s))
        positions = Positions(log)
        awaited = positions.awaited(settings, size)
        consent = expiry.consent_of(positions, awaited, origin=None, size=size, holds=settings.holds)
        begin = log.begin
    allowed_size = max(begin, min(expired_size, consent.size))

    text = f"with keep {period_text(settings.keep_s)}, this node can delete {allowed_size - begin}"
    text += f" of its {size - begin} records now"
    if consent.wait and allowed_size < expired_size:
        text += f", and {expired_size - allowed_size} more are waiting for {consent.wait.text}"
    elif consent.wait:
        text += f"; deletion waits for {consent.wait.text}"
    if settings.wait_for is None and awaited == settings.consumers:
        text += "; there is no archiver to wait for"
    return text
