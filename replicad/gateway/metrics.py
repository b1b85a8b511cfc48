"""Gateway metrics and logging of rejected requests.

Many senders silently discard rejected events, so the gateway must make rejections visible.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from typing import TYPE_CHECKING

from replicad import __version__
from replicad.errors import ServiceError
from replicad.ingest import OTHER, SOURCES, WEBHOOK
from replicad.process.logger import get_logger
from replicad.process.metric import Metric, Values
from replicad.security.guard import host_of

if TYPE_CHECKING:
    from aiohttp import web

#: Names and labels never change. The table in docs/reference/metrics.md is generated from this list.
METRICS = (
    Metric("gateway_build_info", "Always 1. The label contains the gateway version.", label="version"),
    Metric("gateway_records_total", "Records ingested, by result: `new` or `duplicate`.", "counter", "source,result"),
    Metric("gateway_entries_without_id_total", "Entries that cannot be deduplicated on retry.", "counter", "source"),
    Metric("gateway_refusals_total", "Ingest requests that were not stored in full.", "counter", "source,reason"),
    Metric("gateway_last_entry_timestamp_seconds", "Time when the sender's last entry was stored.", label="principal"),
    Metric("gateway_certificate_expiry_timestamp_seconds", "Expiry time of the gateway's certificate (HTTPS only)."),
)

#: Rejection reasons by original error code. All other codes map to "cluster".
REASONS = {
    400: "malformed",
    401: "token",
    403: "role",
    404: "path",
    405: "path",
    408: "interrupted",
    409: "malformed",
    412: "malformed",
    413: "too_large",
    415: "malformed",
    429: "rate",
}
PATH_CHARS = 64  # maximum length of a logged path

#: Matches what could be a full or partial token in a sender's URL. Our error messages contain no words this long.
_SECRET = re.compile(r"[\w+=%-]{20,}")

_log = get_logger("replicad.gateway")


class GatewayMeter:
    """Counters since startup. Every series is initialized to 0 so that Prometheus detects its first increase."""

    def __init__(self) -> None:
        sources = [source.name for source in SOURCES.values()]
        sources.append(WEBHOOK)
        reasons = {*REASONS.values(), "cluster"}
        reasons.remove("path")  # an unknown path cannot be attributed to a source
        # Series are keyed by their comma-separated label values.
        self.without_id: Counter[str] = Counter()
        self._records: Counter[str] = Counter()
        self._rejections: Counter[str] = Counter()
        for source in sources:
            self.without_id[source] = 0
            self._records[f"{source},new"] = 0
            self._records[f"{source},duplicate"] = 0
            for reason in sorted(reasons):
                self._rejections[f"{source},{reason}"] = 0
        self._rejections[f"{OTHER},path"] = 0
        self._last_entry_s: dict[str, float] = {}  # by principal
        self.certificate_expires_s: float | None = None

    def count_stored(self, source: str, principal: str, *, records: int, duplicates: int) -> None:
        """Update the metrics for committed records.

        ``records`` is the total count, and ``duplicates`` is how many of those records were already in the log.
        ``principal`` is "" if unknown.
        """
        self._records[f"{source},new"] += records - duplicates
        self._records[f"{source},duplicate"] += duplicates
        if principal and records:
            self._last_entry_s[principal] = time.time()

    def count_rejected(
        self, source: str, error: ServiceError, request: web.BaseRequest, peer: str, principal: str = ""
    ) -> None:
        """Count and log a rejected request. ``principal`` is "" if unknown."""
        reason = REASONS.get(error.code, "cluster")
        self._rejections[f"{source},{reason}"] += 1
        path = _SECRET.sub("...", request.rel_url.raw_path)[:PATH_CHARS]
        text = f"a request to {path} was rejected: {_SECRET.sub('...', error.message)}"
        _log.warning("source_refused", text, source=source, reason=reason, principal=principal, peer=host_of(peer))

    def log_unrecognized(self, source: str, warning: str, peer: str, principal: str) -> None:
        """Log a warning about unrecognized entries, since few senders would display a warning in the response."""
        _log.warning("source_unrecognized", warning, source=source, principal=principal, peer=host_of(peer))

    def values(self) -> Values:
        """Return the values of METRICS."""
        return {
            "gateway_build_info": {__version__: 1},
            "gateway_records_total": self._records,
            "gateway_entries_without_id_total": self.without_id,
            "gateway_refusals_total": self._rejections,
            "gateway_last_entry_timestamp_seconds": self._last_entry_s,
            "gateway_certificate_expiry_timestamp_seconds": self.certificate_expires_s,
        }
