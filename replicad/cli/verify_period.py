"""The ``replicad-cli verify-period`` command, and the options that it shares with ``replicad-archive verify``."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple

import click

from replicad.auditor.exported import ExportedProof, read_exported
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
_EXPORT_OPTIONS = {"proof_files": "P", "queries": "Q", "streams": "S"}
_EXPORT = "P+QS*"  # the order of one export's options, if there are several exports


class _Export(NamedTuple):
    files: Sequence[Path]
    query: str
    streams: Sequence[str]


class PeriodCommand(click.Command):
    """A command with :func:`period_options`. It passes ``exports`` in place of ``queries``."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # Only click's parser knows how repeated options were interleaved.
        _, _, parameters = self.make_parser(ctx).parse_args(list(args))
        rest = super().parse_args(ctx, args)
        if not ctx.resilient_parsing:
            order = "".join(_EXPORT_OPTIONS.get(parameter.name or "", "") for parameter in parameters)
            values = ctx.params
            values["exports"] = _exports(order, values["proof_files"], values.pop("queries"), values["streams"])
        return rest


def _exports(order: str, files: Sequence[Path], queries: Sequence[str], streams: Sequence[str]) -> list[_Export]:
    """Pair each query with its files and streams. Raises click.UsageError."""
    if len(queries) <= 1:
        return [_Export(files, query, streams) for query in queries]
    if not re.fullmatch(f"(?:{_EXPORT})+", order):
        raise click.UsageError(
            "cannot tell which options belong to which --all-matching; write each export in the order "
            "--proof FILE --all-matching QUERY [--stream NAME]"
        )
    exports = []
    for group, query in zip(re.findall(_EXPORT, order), queries, strict=True):
        file_count = group.count("P")
        stream_count = group.count("S")
        exports.append(_Export(files[:file_count], query, streams[:stream_count]))
        files = files[file_count:]
        streams = streams[stream_count:]
    return exports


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


def _stream_patterns(context: click.Context, parameter: click.Parameter, names: tuple[str, ...]) -> tuple[str, ...]:
    """Validate each name separately, so that they keep their number and order."""
    for name in names:
        stream_filter(context, parameter, (name,))
    return names


def period_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options for :func:`period_options_of`, except for --erasure-key, to a :class:`PeriodCommand`."""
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
            "queries",
            multiple=True,
            metavar="QUERY",
            help="Check that the --proof evidence files omit no record of the period that matches this query. For "
            "several exports, repeat --proof, --all-matching and any --stream in that order.",
        ),
        click.option(
            "--stream",
            "streams",
            multiple=True,
            metavar="NAME",
            callback=_stream_patterns,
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
    exports: Sequence[_Export],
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
    if not exports and (streams or event_time):
        raise click.UsageError("--stream and --event-time require --all-matching QUERY")
    span = Period(since_ms, until_ms, max_gap_ms)
    proofs = {file: read_exported(file, may_be_empty=bool(exports)) for file in proof_files}
    selections = [_selection(export, proofs, span, timezone=timezone, event_time=event_time) for export in exports]
    return PeriodOptions(
        period=span,
        roots=read_roots(tsa_ca),
        now_ms=_now_ms,
        proofs=list(proofs.values()),
        selections=selections,
        gaps=gaps,
        origins=origins,
        erasure_keys=erasure_keys,
        order_digests=order_digests,
    )


def _selection(
    export: _Export, proofs: dict[Path, ExportedProof], span: Period, *, timezone: str | None, event_time: Sequence[str]
) -> Selection:
    from replicad.auditor.period.matching import parse_selection  # noqa: PLC0415 - needs the server extra

    if not any(proofs[file].is_evidence for file in export.files):
        raise click.UsageError("--all-matching requires --proof with the output of `list --output evidence`")
    match = Filter.of(
        query=export.query.strip(), stream=export.streams or None, include_system=False, timezone=timezone
    )
    names = [proofs[file].name for file in export.files]
    selection = Selection(replace(match, since_ms=span.since_ms, until_ms=span.until_ms), event_time, names)
    parse_selection(selection)  # report a mistake before an archive is verified, which can take hours
    return selection


def _ms(moment: datetime) -> int:
    return round(1000 * moment.timestamp())


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


@click.command(
    "verify-period",
    cls=PeriodCommand,
    epilog=epilog(
        """\
JSON fields: period_proved, since, until, protected_ms, records,
  protected_records, longest_window_ms, deleted_below, max_gap_ms,
  longest_interval_ms, first and end (offsets), as_of (first, end, timestamp,
  longest_gap_ms: how far the verdict holds), origins, authorities,
  ignored, unprotected and misdated (since, until, first, end, accepted),
  erasures (offsets, by, reason, signers, digest, approved), proofs,
  inconclusive, and matching (complete, proofs, query, query_version,
  release, matches, extra, hints, and omitted, unparsed, encrypted, erased
  and misdated, each with count and the first 10,000 offsets). exports has
  such an object for each --all-matching; with several, matching is null.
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
