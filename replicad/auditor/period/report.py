"""Present a :class:`PeriodReport` as text or JSON, and turn it into an exit code."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from replicad import __version__
from replicad.auditor.period.erasures import order_digest
from replicad.auditor.period.result import AppliedOrder, AsOf, Completeness, Misdated, PeriodReport, Window
from replicad.errors import CommandRejected, ExitCode, VerificationError
from replicad.progress import Console
from replicad.text.human import count_text, escape_text, second_text
from replicad.text.json_text import time_text

_SHOWN_OFFSETS = 20
_REASONS = {
    "start": "this copy has no earlier timestamp",
    "gap": "no timestamp",
    "end": "this copy has no later timestamp",
}


def show(report: PeriodReport, output: Console) -> None:
    """Print the report. Raises CommandRejected or VerificationError unless the period and its erasures pass."""
    output.show("\n".join(map(escape_text, _lines(report))), _fields(report))
    if report.has_unapproved_erasure:
        raise VerificationError("erasure", "records of the period were erased by an order that you have not approved")
    if not report.is_proved:
        text = ": ".join(["the period is not proved", *report.inconclusive[:1]])
        raise CommandRejected(text, exit_code=ExitCode.NOT_PROVED, remedy=_remedy(report))
    if not all(erasure.is_approved for erasure in report.erasures):
        raise CommandRejected(
            "the content of some of the period's records was erased",
            exit_code=ExitCode.ERASED,
            remedy="obtain the public key from whoever may approve erasures, and pass it with --erasure-key",
        )


def _remedy(report: PeriodReport) -> str:
    kinds = {window.kind for window in report.windows if not window.is_accepted}
    remedies = []
    if kinds and report.ignored:
        remedies.append("check that --tsa-ca has the roots of all authorities that you accept")
    if "start" in kinds and report.deleted_below:
        remedies.append("for deleted records, verify the archive or an older backup")
    elif "start" in kinds:
        remedies.append("a period can start only after timestamps were enabled, and within the retained records")
    if "end" in kinds:
        remedies.append("a period must end before the last timestamp, so check --until or use a newer copy")
    if "gap" in kinds or not all(misdated.is_accepted for misdated in report.misdated):
        remedies.append(
            "an outage or a wrong clock looks the same as a rewrite, so ask for independent evidence before you pass "
            "--accept-gap FROM/TO"
        )
    if incomplete := [export for export in report.exports if export.omitted.count]:
        remedies.append(
            "records may have been withheld, so read the omitted ones, or ask for an export with the same query, "
            "streams and period, made with `list --scan`"
        )
        remedies.append(
            f"an export made under an older query version than {incomplete[0].query_version} (replicad {__version__}) "
            "can also be incomplete, because earlier releases extract fewer fields; evidence files do not record their "
            "release, so ask for it, and have such an export repeated"
        )
    return "; ".join(remedies)


def _lines(report: PeriodReport) -> Iterator[str]:
    yield from _coverage_lines(report)
    yield from (f"log: {origin}" for origin in report.origins)
    yield from (f"timestamps: {count} by {authority}" for authority, count in report.authorities.items())
    yield from (f"ignored: {count_text(count, 'timestamp')}: {why}" for why, count in report.ignored.items())
    yield from (_window_line(window, deleted_below=report.deleted_below) for window in report.windows)
    yield from map(_misdated_line, report.misdated)
    yield from map(_erasure_line, report.erasures)
    yield from (f"proof: the records in {name} belong to this history" for name in report.proofs)
    for export in report.exports:
        lines = _completeness_lines(export, is_proved=report.is_complete(export))
        if len(report.exports) > 1:
            yield f"export: {', '.join(export.proof_names)}"
            lines = (f"  {line}" for line in lines)
        yield from lines
    if report.proofs and not report.exports:
        yield "omissions were not checked; for that, add --all-matching QUERY"
    yield from (f"inconclusive: {text}" for text in report.inconclusive)
    yield from _verdict_lines(report)


def _coverage_lines(report: PeriodReport) -> Iterator[str]:
    protected, records = report.record_counts
    time_share = _percent(report.protected_ms, report.period.until_ms - report.period.since_ms)
    line = f"protected: {time_share} of the period"
    if records:
        noun = "remaining record" if report.deleted_below else "record"
        line += f", and {_percent(protected, records)} of its {count_text(records, noun)}"
    elif report.deleted_below:
        line += ", whose records were deleted"
    yield line
    longest = _longest_window(report)
    yield f"longest unprotected window: {_span(longest.start_ms, longest.end_ms) if longest else 'none'}"


def _longest_window(report: PeriodReport) -> Window | None:
    return max(report.windows, key=lambda window: window.end_ms - window.start_ms, default=None)


def _window_line(window: Window, *, deleted_below: int) -> str:
    start = f"{'accepted' if window.is_accepted else 'unprotected'}: {_span(window.start_ms, window.end_ms)}"
    if window.kind == "start" and deleted_below:
        return f"{start}: the records below offset {deleted_below} were deleted, and no earlier timestamp remains"
    return f"{start}, {_offsets(window.offsets)}: {_REASONS[window.kind]}"


def _misdated_line(misdated: Misdated) -> str:
    claim = f"{_offsets(misdated.offsets)} claim arrival from {_time(misdated.claimed_ms)}"
    claim += f", but were appended {misdated.appended} {_time(misdated.timestamp_ms)}"
    span_ms = misdated.span_ms
    span = f"; in doubt: {_span(*span_ms)}" if span_ms else ""
    return f"{'accepted' if misdated.is_accepted else 'misdated'}: {claim}{span}"


def _erasure_line(erasure: AppliedOrder) -> str:
    signers = ", ".join(erasure.signers)
    digest = f"digest {order_digest(erasure.order)}"
    if erasure.is_signed:
        signature = f"signed by key {signers}"
    else:
        signature = f"with an unverified signature by key {signers} and {digest}" if signers else f"unsigned, {digest}"
    verdict = {True: "an approved", False: "an UNAPPROVED", None: "an unverified"}[erasure.is_approved]
    order = f"{verdict} order from {erasure.order.by} ({signature})"
    return f"erased: {_listed(erasure.offsets, len(erasure.offsets))}, by {order}: {erasure.order.reason}"


def _completeness_lines(result: Completeness, *, is_proved: bool) -> Iterator[str]:
    yield f"query: {result.query} (replicad {__version__}, query version {result.query_version})"
    matches = count_text(result.matches, "matching record")
    if result.omitted.count:
        yield f"OMITTED: {result.omitted.count} of {matches}: {_listed(result.omitted.offsets, result.omitted.count)}"
    elif is_proved:
        yield f"complete: this period has {matches}, and the evidence omits none"
    if result.extra:
        yield f"extra: the evidence also contains {count_text(result.extra, 'other record')}"
    for reason, sample in result.unsearchable.items():
        if sample.count:
            records = count_text(sample.count, f"{reason} record")
            yield f"not searchable: {records} might also match: {_listed(sample.offsets, sample.count)}"
    yield from (f"caveat: {hint.text}" for hint in result.caveats)


def _verdict_lines(report: PeriodReport) -> Iterator[str]:
    period = f"{_time(report.period.since_ms)} to {_time(report.period.until_ms)}"
    if report.has_unapproved_erasure:
        yield f"FAILED: {period} (unapproved erasure)"
        return
    if not report.is_proved:
        windows = sum(not window.is_accepted for window in report.windows)
        misdated = sum(not misdated.is_accepted for misdated in report.misdated)
        counts = f"unprotected windows: {windows}, misdated ranges: {misdated}"
        yield f"NOT PROVED: {period} ({counts}, inconclusive: {len(report.inconclusive)})"
        return
    counted = {"accepted window": len(report.windows), "accepted misdated range": len(report.misdated)}
    accepted = " and ".join(count_text(count, noun) for noun, count in counted.items() if count)
    yield f"verified{f', except for {accepted}' if accepted else ''}: {period}, {_offsets(report.offsets)}"
    if report.protected_ms:
        history = "otherwise, this history" if accepted else "this history"
        interval = _duration(report.longest_interval_ms)
        exception = ", except for the erasures" if report.erasures else ""
        yield f"{history} was timestamped at least every {interval} and has not changed since{exception}"
    if report.as_of:
        yield from _as_of_lines(report.as_of)
    if report.is_overtaken:
        yield "the read ended there, because the nodes report that retention has just deleted the next records"


def _as_of_lines(as_of: AsOf) -> Iterator[str]:
    newest = f"the newest timestamp, {_time(as_of.time_ms)} ({_duration(as_of.age_ms)} ago)"
    yield f"this holds for {_offsets(as_of.offsets)}, up to {newest}; other records could claim to be in the period"
    if as_of.gap_ms:
        gap = _duration(as_of.gap_ms)
        yield f"after the period, timestamps are missing for up to {gap}, so this copy may omit records from that time"


def _fields(report: PeriodReport) -> dict[str, object]:
    protected, records = report.record_counts
    longest = _longest_window(report)
    exports = [_completeness_fields(export, is_proved=report.is_complete(export)) for export in report.exports]
    return {
        "period_proved": report.is_proved,
        "since": time_text(report.period.since_ms),
        "until": time_text(report.period.until_ms),
        "protected_ms": report.protected_ms,
        "records": records,
        "protected_records": protected,
        "longest_window_ms": longest.end_ms - longest.start_ms if longest else 0,
        "deleted_below": report.deleted_below,
        "max_gap_ms": report.period.max_gap_ms,
        "longest_interval_ms": report.longest_interval_ms,
        **_offset_fields(report.offsets),
        "as_of": report.as_of and _as_of_fields(report.as_of),
        "origins": report.origins,
        "authorities": report.authorities,
        "ignored": report.ignored,
        "unprotected": [
            {"kind": kind, **_span_fields((start_ms, end_ms)), **_offset_fields(offsets), "accepted": is_accepted}
            for kind, start_ms, end_ms, offsets, is_accepted in report.windows
        ],
        "misdated": [
            {
                **_offset_fields(misdated.offsets),
                "claimed": time_text(misdated.claimed_ms),
                f"appended_{misdated.appended}": time_text(misdated.timestamp_ms),
                **_span_fields(misdated.span_ms),
                "accepted": misdated.is_accepted,
            }
            for misdated in report.misdated
        ],
        "erasures": [
            {
                "offsets": erasure.offsets,
                "by": erasure.order.by,
                "reason": erasure.order.reason,
                "signers": erasure.signers,
                "digest": order_digest(erasure.order),
                "approved": erasure.is_approved,
            }
            for erasure in report.erasures
        ],
        "proofs": report.proofs,
        "matching": exports[0] if len(exports) == 1 else None,
        "exports": exports,
        "inconclusive": report.inconclusive,
    }


def _as_of_fields(as_of: AsOf) -> dict[str, object]:
    return {**_offset_fields(as_of.offsets), "timestamp": time_text(as_of.time_ms), "longest_gap_ms": as_of.gap_ms}


def _completeness_fields(result: Completeness, *, is_proved: bool) -> dict[str, object]:
    samples = {"omitted": result.omitted, **result.unsearchable}
    return {
        "complete": is_proved,
        "proofs": result.proof_names,
        "query": result.query,
        "query_version": result.query_version,
        "release": __version__,
        "matches": result.matches,
        "extra": result.extra,
        **{name: {"count": sample.count, "offsets": sample.offsets} for name, sample in samples.items()},
        "hints": [{"code": hint.code, "text": hint.text} for hint in (*result.mistakes, *result.caveats)],
    }


def _span_fields(span_ms: tuple[int, int] | None) -> dict[str, str | None]:
    since, until = map(time_text, span_ms) if span_ms else (None, None)
    return {"since": since, "until": until}


def _span(start_ms: int, end_ms: int) -> str:
    """Round outward, so that these times can be passed to --accept-gap."""
    return f"{_time(start_ms)}/{_time(end_ms + 999)} ({_duration(end_ms - start_ms)})"


def _percent(part: int, whole: int) -> str:
    """Round down, so that only a complete share is shown as 100%."""
    return f"{part * 100_000 // whole / 1000:g}%"


def _listed(offsets: Sequence[int], count: int) -> str:
    more = f" and {count - _SHOWN_OFFSETS} more (see --output json)" if count > _SHOWN_OFFSETS else ""
    return f"{'offset' if count == 1 else 'offsets'} {', '.join(map(str, offsets[:_SHOWN_OFFSETS]))}{more}"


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
