"""Present a :class:`PeriodReport` as text or JSON, and turn it into an exit code."""

from __future__ import annotations

from collections.abc import Iterator

from replicad.admin.console import Console
from replicad.admin.period.check import PeriodReport
from replicad.errors import CommandRejected, ExitCode
from replicad.text.human import count_text, escape_text, second_text
from replicad.text.json_text import time_text

_SHOWN_OFFSETS = 20
_REASONS = {
    "start": "this copy has no earlier timestamp",
    "gap": "no timestamp",
    "end": "this copy has no later timestamp",
}


def show(report: PeriodReport, output: Console) -> None:
    """Print the report. Raises CommandRejected unless the period is verified and none of its records was erased."""
    output.show("\n".join(map(escape_text, _lines(report))), _fields(report))
    if not report.is_proved:
        raise CommandRejected("the period is not proved", exit_code=ExitCode.NOT_PROVED, remedy=_remedy(report))
    if report.erasures:
        raise CommandRejected(
            "the content of some of the period's records was erased",
            exit_code=ExitCode.ERASED,
            remedy="review the orders with the cluster operator; timestamps cannot show that they were legitimate",
        )


def _remedy(report: PeriodReport) -> str:
    kinds = {window.kind for window in report.windows}
    remedies = []
    if kinds and report.ignored:
        remedies.append("check that --tsa-ca has the roots of all authorities that you accept")
    if "start" in kinds:
        remedies.append("a period can start only after timestamps were enabled, and within the retained records")
    if "end" in kinds:
        remedies.append("a period must end before the last timestamp, so check --until")
    if kinds or report.misdated:
        remedies.append("an outage or a wrong clock looks the same as a rewrite, so ask for independent evidence")
    return "; ".join(remedies or report.inconclusive[:1])


def _lines(report: PeriodReport) -> Iterator[str]:
    yield from (f"log: {origin}" for origin in report.origins)
    yield from (f"timestamps: {count} by {authority}" for authority, count in report.authorities.items())
    yield from (f"ignored: {count_text(count, 'timestamp')}: {why}" for why, count in report.ignored.items())
    for kind, start_ms, end_ms, offsets in report.windows:
        # Round outward, so that these times can be used to verify the periods on either side.
        span = f"{_time(start_ms)} to {_time(end_ms + 999)} ({_duration(end_ms - start_ms)})"
        yield f"unprotected: {span}, {_offsets(offsets)}: {_REASONS[kind]}"
    for offsets, claimed_ms, appended, timestamp_ms in report.misdated:
        claim = f"claim arrival from {_time(claimed_ms)}, but were appended {appended} {_time(timestamp_ms)}"
        yield f"misdated: {_offsets(offsets)} {claim}"
    for order, erased in report.erasures.items():
        listed = ", ".join(map(str, erased[:_SHOWN_OFFSETS]))
        if len(erased) > _SHOWN_OFFSETS:
            listed += f" and {len(erased) - _SHOWN_OFFSETS} more (see --output json)"
        yield f"erased: offsets {listed}, by an unverified order from {order.by}: {order.reason}"
    yield from (f"proof: the records in {name} belong to this history" for name in report.proofs)
    yield from (f"inconclusive: {text}" for text in report.inconclusive)
    period = f"{_time(report.period.since_ms)} to {_time(report.period.until_ms)}"
    if not report.is_proved:
        counts = f"unprotected windows: {len(report.windows)}, misdated ranges: {len(report.misdated)}"
        yield f"NOT PROVED: {period} ({counts}, inconclusive: {len(report.inconclusive)})"
        return
    yield f"verified: {period}, {_offsets(report.offsets)}"
    interval = _duration(report.longest_interval_ms)
    exception = ", except for the erasures" if report.erasures else ""
    yield f"this history was timestamped at least every {interval} and has not changed since{exception}"


def _fields(report: PeriodReport) -> dict[str, object]:
    return {
        "period_proved": report.is_proved,
        "since": time_text(report.period.since_ms),
        "until": time_text(report.period.until_ms),
        "max_gap_ms": report.period.max_gap_ms,
        "longest_interval_ms": report.longest_interval_ms,
        **_offset_fields(report.offsets),
        "origins": report.origins,
        "authorities": report.authorities,
        "ignored": report.ignored,
        "unprotected": [
            {"kind": kind, "since": time_text(start_ms), "until": time_text(end_ms), **_offset_fields(offsets)}
            for kind, start_ms, end_ms, offsets in report.windows
        ],
        "misdated": [
            {**_offset_fields(offsets), "claimed": time_text(claimed_ms), f"appended_{appended}": time_text(bound_ms)}
            for offsets, claimed_ms, appended, bound_ms in report.misdated
        ],
        "erasures": [
            {"offsets": erased, "by": order.by, "reason": order.reason} for order, erased in report.erasures.items()
        ],
        "proofs": report.proofs,
        "inconclusive": report.inconclusive,
    }


def _offset_fields(offsets: range) -> dict[str, int]:
    return {"first": offsets.start, "end": offsets.stop}


def _offsets(offsets: range) -> str:
    return f"offsets {offsets.start} to {offsets.stop - 1}" if offsets else "no records"


def _time(time_ms: int) -> str:
    return second_text(time_ms // 1000)


def _duration(milliseconds: int) -> str:
    """Format a duration such as 2h5m. It is rounded up, so that the guarantee is never overstated."""
    minutes, seconds = divmod((max(0, milliseconds) + 999) // 1000, 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    parts = {"d": days, "h": hours, "m": minutes, "s": seconds}
    return "".join(f"{count}{unit}" for unit, count in parts.items() if count) or "0s"
