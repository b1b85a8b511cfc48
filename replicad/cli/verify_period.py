"""The ``replicad-cli verify-period`` command, and the options that it shares with ``replicad-archive verify``."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any

import click

from replicad.auditor.exported import read_exported
from replicad.auditor.period import report
from replicad.auditor.period.options import Gap, Period, PeriodOptions, Selection
from replicad.auditor.period.sources import check_cluster, check_copy
from replicad.cli.connect import make_sync_client
from replicad.cli.options import (
    FilePath,
    Session,
    common_options,
    epilog,
    period,
    stream_filter,
    timeout_option,
    timestamp,
    timezone_option,
)
from replicad.cli.output import Output
from replicad.cli.proofs import proof_option
from replicad.cli.records import event_time_option
from replicad.cli.verification import parse_erasure_keys
from replicad.log.checkpoint import cluster_of
from replicad.query.filters import Filter
from replicad.security.rfc3161 import read_roots

_DEFAULT_MAX_GAP_S = 900.0


def _gap(text: str) -> Gap:
    since, _, until = text.partition("/")
    if not (since and until):
        raise click.BadParameter(f"{text!r} is not FROM/TO; write, for example, 2026-03-04T02:00/2026-03-04T04:10")
    gap = Gap(_ms(timestamp(since)), _ms(timestamp(until)))
    if gap.since_ms >= gap.until_ms:
        raise click.BadParameter(f"in {text!r}, FROM must be before TO")
    return gap


def _origin(text: str) -> str:
    if not cluster_of(text):
        raise click.BadParameter(f"{text!r} is not an origin; copy the first line of a checkpoint that you trust")
    return text


def _digest(text: str) -> str:
    if not re.fullmatch("[0-9a-fA-F]{64}", text):
        raise click.BadParameter(f"{text!r} is not a SHA-256 digest of 64 hexadecimal digits")
    return text.lower()


def period_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options for :func:`period_options_of`, except for --erasure-key."""
    options = (
        click.option(
            "--tsa-ca",
            type=FilePath(),
            metavar="FILE",
            help="The timestamp authorities' root certificates. Obtain them from the authorities, not the operator.",
        ),
        click.option(
            "--since",
            type=timestamp,
            metavar="TIME",
            help="The start of the period: ISO 8601, an age such as 365d or 12mo, or Unix time.",
        ),
        click.option(
            "--until", type=timestamp, metavar="TIME", help="The end of the period.  [default: --max-gap before now]"
        ),
        timezone_option("--since, --until, --accept-gap and --all-matching; the report is in UTC"),
        click.option(
            "--max-gap",
            "max_gap_s",
            type=period,
            metavar="PERIOD",
            help="The longest accepted interval between timestamps, and error of the master's clock.  [default: 15m]",
        ),
        click.option(
            "--accept-gap",
            "gaps",
            type=_gap,
            multiple=True,
            metavar="FROM/TO",
            help="Accept an outage or a wrong clock that lies entirely within these times; can be repeated.",
        ),
        click.option(
            "--origin",
            "origins",
            type=_origin,
            multiple=True,
            metavar="ORIGIN",
            help="The log that you expect, as in the first line of its checkpoints. Repeat it after a restore.",
        ),
        click.option(
            "--accept-order",
            "order_digests",
            type=_digest,
            multiple=True,
            metavar="DIGEST",
            help="Approve this unsigned erasure order from release 0.6, and fail on unapproved ones; can be repeated.",
        ),
        proof_option,
        click.option(
            "--all-matching",
            "query",
            metavar="QUERY",
            help="Check that the --proof evidence files omit no record of the period that matches this query.",
        ),
        click.option(
            "--stream",
            "streams",
            multiple=True,
            metavar="NAME",
            callback=lambda context, parameter, names: names and stream_filter(context, parameter, names),
            help="Apply --all-matching only to this stream, or to all streams matching NAME.*; can be repeated.",
        ),
        event_time_option,
    )
    for option in reversed(options):
        function = option(function)
    return function


def period_options_of(
    *,
    tsa_ca: Path | None,
    since: datetime | None,
    until: datetime | None,
    timezone: str | None,
    max_gap_s: float | None,
    gaps: Sequence[Gap],
    origins: Sequence[str],
    erasure_keys: Sequence[str],
    order_digests: Sequence[str],
    proof_files: Sequence[Path],
    query: str | None,
    streams: Sequence[str],
    event_time: Sequence[str],
) -> PeriodOptions:
    """Raises click.UsageError, BadRequest for the query, or KeyFileError, VerificationError or OSError for a file."""
    if tsa_ca is None or since is None:
        raise click.UsageError("verifying a period requires --tsa-ca FILE and --since TIME")
    max_gap_ms = round(1000 * (max_gap_s or _DEFAULT_MAX_GAP_S))
    since_ms = _ms(since)
    until_ms = _ms(until) if until else _now_ms() - max_gap_ms
    if since_ms >= until_ms:
        raise click.UsageError("--since must be before --until, which defaults to --max-gap (15m) before now")
    if until_ms > _now_ms():
        raise click.UsageError("--until is in the future; omit it, or check its time zone and this host's clock")
    if query is None and (streams or event_time):
        raise click.UsageError("--stream and --event-time require --all-matching QUERY")
    proofs = [read_exported(file, may_be_empty=query is not None) for file in proof_files]
    selection = None
    if query is not None:
        from replicad.auditor.period.matching import parse_selection  # noqa: PLC0415 - needs the server extra

        if not any(proof.is_evidence for proof in proofs):
            raise click.UsageError("--all-matching requires --proof with the output of `list --output evidence`")
        match = Filter.of(query=query.strip(), stream=streams or None, include_system=False, timezone=timezone)
        selection = Selection(replace(match, since_ms=since_ms, until_ms=until_ms), event_time)
        parse_selection(selection)  # report a mistake before an archive is verified, which can take hours
    return PeriodOptions(
        period=Period(since_ms, until_ms, max_gap_ms),
        roots=read_roots(tsa_ca),
        now_ms=_now_ms,
        proofs=proofs,
        selection=selection,
        gaps=gaps,
        origins=origins,
        erasure_keys=erasure_keys,
        order_digests=order_digests,
    )


def _ms(moment: datetime) -> int:
    return round(1000 * moment.timestamp())


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


@click.command(
    "verify-period",
    epilog=epilog(
        """\
JSON fields: period_proved, since, until, protected_ms, records,
  protected_records, longest_window_ms, deleted_below, max_gap_ms,
  longest_interval_ms, first and end (offsets), as_of (first, end, timestamp,
  longest_gap_ms: how far the verdict holds), origins, authorities,
  ignored, unprotected and misdated (since, until, first, end, accepted),
  erasures (offsets, by, reason, signers, digest, approved), proofs,
  inconclusive, and matching (complete, query, query_version, release,
  matches, extra, hints, and omitted, unparsed, encrypted, erased and
  misdated, each with count and the first 10,000 offsets).
Exit code 10: the records contradict a timestamp, a --proof or --origin, are
  corrupt, or were erased without an order or without your approval; 17: not
  proved, or the evidence is incomplete; 16: verified, but records were
  erased, and you have passed no --erasure-key.""",
        """\
Examples:
  # Verify last year on a running cluster
  replicad-cli verify-period --tsa-ca tsa.pem --since 365d

  # Verify March in a backup
  replicad-cli verify-period log.backup --tsa-ca tsa.pem --since 2026-03-01 --until 2026-04-01

  # Check that an export has all of anna's records of this year
  replicad-cli verify-period --tsa-ca tsa.pem --since 2027-01-01 --proof anna.evidence --all-matching user:anna""",
    ),
)
@click.argument("copy", type=FilePath(), required=False)
@period_options
@click.option(
    "--erasure-key",
    "erasure_keys",
    multiple=True,
    callback=parse_erasure_keys,
    metavar="PUBLIC_KEY",
    help="Approve the erasures that this key has signed, and fail on any other; can be repeated.",
)
@timeout_option("30s", "How long to wait for each response.")
@common_options
@click.pass_obj
def command(session: Session, /, *, copy: Path | None, timeout_s: float, **arguments: Any) -> None:
    """Check a period of the log against its outside timestamps.

    This detects a later rewrite, even by someone who holds all of the cluster's keys. It needs no policy and no saved
    state, only --tsa-ca and --since. It reads the whole log, because any record can claim a time in the period.

    COPY is a backup or a stopped node's data directory. Without it, the command reads from the cluster, which
    requires a reader token that is not limited to streams.
    """
    options = period_options_of(**arguments)
    output = Output(session)
    with closing(output.progress_line()) as progress:
        if copy is not None:
            result = check_copy(copy, options, progress.show)
        else:
            with make_sync_client(session, timeout_s=timeout_s) as client:
                result = check_cluster(client, options, progress.show)
    report.show(result, output)
