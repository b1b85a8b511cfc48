"""The gateway's metrics, and its log of refused senders. Many senders drop refused events without a message.

A *sender* is a program that ships events (*entries*), and a *source* is the route that it posts to, such as otlp.
``principal`` is the name of its token, and ``peer`` its address.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from typing import TYPE_CHECKING

from replicad import __version__
from replicad.errors import ServiceError
from replicad.gateway.sources import OTHER, SOURCES, WEBHOOK
from replicad.net.guard import host_of
from replicad.process.logger import get_logger
from replicad.process.metric import Metric, Values

if TYPE_CHECKING:
    from aiohttp import web

#: Names and labels never change. The table in docs/operate/metrics.md is generated from this list.
METRICS = (
    Metric("gateway_build_info", "Always 1. The label has the release of the gateway.", label="version"),
    Metric(
        "gateway_records_total", "Records of a source that are `new`, or a `duplicate`.", "counter", "source,result"
    ),
    Metric("gateway_entries_without_id_total", "Entries that a retry would store again.", "counter", "source"),
    Metric(
        "gateway_refusals_total", "Requests of a source that were not stored completely.", "counter", "source,reason"
    ),
    Metric("gateway_last_entry_timestamp_seconds", "When an entry of this sender was last stored.", label="principal"),
    Metric("gateway_certificate_expiry_timestamp_seconds", "When the gateway's certificate expires. Only with HTTPS."),
)

#: The reason of a refusal, by the error's own code. Any other is "cluster".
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
PATH_CHARS = 64  # this much of a path is logged

#: What may be a token, or its beginning, which a sender has put into its URL. No word of a message is so long.
_SECRET = re.compile(r"[\w+=%-]{20,}")

_log = get_logger("replicad.gateway")


class GatewayMeter:
    """Counts since the start. Each series exists from the start, so that Prometheus sees its first increase."""

    def __init__(self) -> None:
        sources = [source.name for source in SOURCES.values()]
        sources.append(WEBHOOK)
        reasons = {*REASONS.values(), "cluster"}
        reasons.remove("path")  # a request with a wrong path belongs to no source
        # The key of a series is the values of its labels, joined by commas.
        self.without_id: Counter[str] = Counter()
        self._records: Counter[str] = Counter()
        self._refusals: Counter[str] = Counter()
        for source in sources:
            self.without_id[source] = 0
            self._records[f"{source},new"] = 0
            self._records[f"{source},duplicate"] = 0
            for reason in sorted(reasons):
                self._refusals[f"{source},{reason}"] = 0
        self._refusals[f"{OTHER},path"] = 0
        self._last_entry_s: dict[str, float] = {}  # by principal
        self.certificate_expires_s: float | None = None

    def count_stored(self, source: str, principal: str, *, records: int, duplicates: int) -> None:
        """Count committed records, of which ``duplicates`` were in the log before. ``principal`` is "" if unknown."""
        self._records[f"{source},new"] += records - duplicates
        self._records[f"{source},duplicate"] += duplicates
        if principal and records:
            self._last_entry_s[principal] = time.time()

    def count_refused(
        self, source: str, error: ServiceError, request: web.BaseRequest, peer: str, principal: str = ""
    ) -> None:
        """Count and log a refused request. ``principal`` is "" if unknown."""
        reason = REASONS.get(error.code, "cluster")
        self._refusals[f"{source},{reason}"] += 1
        path = _SECRET.sub("...", request.rel_url.raw_path)[:PATH_CHARS]
        text = f"a request to {path} was refused: {_SECRET.sub('...', error.message)}"
        _log.warning("source_refused", text, source=source, reason=reason, principal=principal, peer=host_of(peer))

    def log_unrecognized(self, source: str, warning: str, peer: str, principal: str) -> None:
        """Log that entries are not recognized as events. Few senders show the body of a response."""
        _log.warning("source_unrecognized", warning, source=source, principal=principal, peer=host_of(peer))

    def values(self) -> Values:
        """Return the values of METRICS."""
        return {
            "gateway_build_info": {__version__: 1},
            "gateway_records_total": self._records,
            "gateway_entries_without_id_total": self.without_id,
            "gateway_refusals_total": self._refusals,
            "gateway_last_entry_timestamp_seconds": self._last_entry_s,
            "gateway_certificate_expiry_timestamp_seconds": self.certificate_expires_s,
        }
