"""The ``replicad-cli verify-period`` command, and the options that it shares with ``replicad-archive verify``."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any

import click

from replicad.admin.exported import read_exported
from replicad.admin.period import report
from replicad.admin.period.check import Period, PeriodCheck
from replicad.admin.period.sources import check_cluster, check_copy
from replicad.cli.connect import make_sync_client
from replicad.cli.options import FilePath, Session, common_options, epilog, period, timeout_option, timestamp
from replicad.cli.output import Output
from replicad.cli.proofs import proof_option
from replicad.security.rfc3161 import read_roots

_DEFAULT_MAX_GAP_S = 900.0


def period_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options for :func:`period_check`."""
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
            help="The start of the period: ISO 8601 (default: UTC), an age such as 365d, or Unix time.",
        ),
        click.option(
            "--until", type=timestamp, metavar="TIME", help="The end of the period.  [default: --max-gap before now]"
        ),
        click.option(
            "--max-gap",
            "max_gap_s",
            type=period,
            metavar="PERIOD",
            help="The longest accepted interval between timestamps, and error of the master's clock.  [default: 15m]",
        ),
        proof_option,
    )
    for option in reversed(options):
        function = option(function)
    return function


def period_check(
    *,
    tsa_ca: Path | None,
    since: datetime | None,
    until: datetime | None,
    max_gap_s: float | None,
    proof_files: Sequence[Path],
) -> PeriodCheck:
    """Create the check. Raises click.UsageError, or KeyFileError, VerificationError or OSError for a file."""
    if tsa_ca is None or since is None:
        raise click.UsageError("verifying a period requires --tsa-ca FILE and --since TIME")
    max_gap_ms = round(1000 * (max_gap_s or _DEFAULT_MAX_GAP_S))
    since_ms = round(1000 * since.timestamp())
    until_ms = round(1000 * until.timestamp()) if until else _now_ms() - max_gap_ms
    if since_ms >= until_ms:
        raise click.UsageError("--since must be before --until, which defaults to --max-gap (15m) before now")
    if until_ms > _now_ms():
        raise click.UsageError("--until is in the future; omit it, or check its time zone and this host's clock")
    proofs = list(map(read_exported, proof_files))
    return PeriodCheck(Period(since_ms, until_ms, max_gap_ms), read_roots(tsa_ca), proofs=proofs, now_ms=_now_ms)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


@click.command(
    "verify-period",
    epilog=epilog(
        """\
JSON fields: period_proved, since, until, max_gap_ms, longest_interval_ms,
  first and end (offsets), origins, authorities, ignored, unprotected (kind,
  since, until, first, end), misdated, erasures, proofs, inconclusive.
Exit code 10: the records contradict a timestamp or a --proof, are corrupt,
  or were erased without an order; 17: not proved, for the reasons shown;
  16: verified, but records of the period were erased.""",
        """\
Examples:
  # Verify last year on a running cluster
  replicad-cli verify-period --tsa-ca tsa.pem --since 365d

  # Verify March in a backup, and that an export belongs to it
  replicad-cli verify-period log.backup --tsa-ca tsa.pem --since 2026-03-01 --until 2026-04-01 --proof anna.evidence""",
    ),
)
@click.argument("copy", type=FilePath(), required=False)
@period_options
@timeout_option("30s", "How long to wait for each response.")
@common_options
@click.pass_obj
def command(session: Session, /, *, copy: Path | None, timeout_s: float, **options: Any) -> None:
    """Check a period of the log against its outside timestamps.

    This detects a later rewrite, even by someone who holds all of the cluster's keys. It needs no policy and no saved
    state, only --tsa-ca and --since.

    COPY is a backup or a stopped node's data directory. Without it, the command reads all retained records from the
    cluster, which requires a reader token that is not limited to streams.
    """
    check = period_check(**options)
    output = Output(session)
    with closing(output.progress_line()) as progress:
        if copy is not None:
            result = check_copy(copy, check, progress.show)
        else:
            with make_sync_client(session, timeout_s=timeout_s) as client:
                result = check_cluster(client, check, progress.show)
    report.show(result, output)
