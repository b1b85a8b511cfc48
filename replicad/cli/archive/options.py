"""The options and errors that the commands of ``replicad-archive`` share."""
# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from replicad.archive import report
from replicad.archive.target import Directory, Target
from replicad.archive.verify import COLD, UNERASED, UNREADABLE, ArchiveProblem, VerifyOptions
from replicad.auditor.proof_files import read_policy
from replicad.auditor.trust_anchors import config_policy, fixed_policy
from replicad.cli.errors import Failure, missing_extra_failure
from replicad.cli.options import (
    timeout_option,
)
from replicad.cli.proofs import policies_option
from replicad.cli.verification import origins_of, parse_erasure_keys
from replicad.config.model import Config
from replicad.errors import ExitCode
from replicad.log.policy import OUTDATED, Policy
from replicad.text.units import DAY_S, period_text

if TYPE_CHECKING:  # needs pyarrow
    from replicad.archive.tasks import Runner


def target_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the TARGET argument and the options common to all commands."""
    function = timeout_option("30s", "How long to wait for a server to respond.")(function)
    function = click.option(
        "--consumer", default="archive", show_default=True, metavar="NAME", help="The consumer that writes this TARGET."
    )(function)
    function = click.option(
        "--erasure-key",
        "erasure_keys",
        multiple=True,
        envvar="REPLICAD_ERASURE_KEYS",
        callback=parse_erasure_keys,
        metavar="PUBLIC_KEY",
        help="Obey the erasure orders that this key has signed; can be repeated.  [default: REPLICAD_ERASURE_KEYS]",
    )(function)
    return click.argument("url", metavar="TARGET")(function)


policy_option = policies_option("Public keys from `replicad-cli policy`; can be repeated.")


no_erasure_key_option = click.option(
    "--no-erasure-key",
    "has_no_erasure_key",
    is_flag=True,
    help="State that the cluster has no erasure key, so that any erasure order in TARGET is disregarded.",
)


spark_option = click.option(
    "--spark",
    metavar="MASTER_URL",
    help="Read the files on this Spark cluster, such as spark://HOST:7077, instead of on this machine's cores.",
)


def open_runner(master_url: str | None) -> AbstractContextManager[Runner]:
    """Return the runner that --spark selects. Call :func:`open_target` first."""
    from replicad.archive.tasks import run_locally

    if master_url is None:
        return nullcontext(run_locally)
    if find_spec("pyspark") is None:
        raise Failure(
            "--spark requires pyspark, which is not installed",
            exit_code=ExitCode.CONFIG,
            remedy="run `pip install 'replicad[spark]'` in a virtual environment; the Debian packages omit Spark",
        )
    from replicad.archive.spark import spark_runner

    return spark_runner(master_url)


def check_days(option: str, period_s: float | None) -> None:
    if period_s is not None and period_s < DAY_S:
        raise click.UsageError(
            f"{option} must be at least 1d, not {period_text(period_s)} (m means minutes, not months)."
        )


def open_target(url: str, timeout_s: float, lock_s: float | None = None) -> Target:
    """Open the directory or bucket at ``url``.

    This also checks that the required libraries are installed. Call it before importing any module that needs pyarrow,
    so that the user sees installation instructions rather than an ImportError.
    """
    check_days("--lock", lock_s)
    is_bucket = url.startswith("s3://")
    libraries = ["pyarrow", "boto3"] if is_bucket else ["pyarrow"]
    missing = [library for library in libraries if find_spec(library) is None]
    if missing:
        raise missing_extra_failure(missing, "archive")
    has_other_scheme = not is_bucket and ":/" in url
    if url in ("", "s3://") or has_other_scheme:
        raise click.UsageError(f"Invalid TARGET {url!r}; specify a directory or s3://BUCKET/PREFIX.")
    if is_bucket:
        from replicad.archive.s3 import S3Bucket

        return S3Bucket(url, timeout_s=timeout_s, lock_s=lock_s)
    if lock_s is not None:
        raise click.UsageError("--lock requires a bucket; specify s3://BUCKET/PREFIX or omit --lock.")
    return Directory(Path(url))


def verification_failure(target: Target, problems: Sequence[ArchiveProblem]) -> Failure:
    """Build the error for a failed verification.

    If the only problems are unreadable files or an outdated policy, the archive may still be intact, so these cases
    have their own exit codes.
    """
    lines = "\n  ".join(report.problem_lines(target, problems))
    facts: dict[str, object] = {"problems": [problem._asdict() for problem in problems]}
    if all(problem.check in (COLD, UNREADABLE) for problem in problems):
        return Failure(
            f"Verification is incomplete:\n  {lines}",
            exit_code=ExitCode.TRY_AGAIN,
            remedy="make these files readable, or use --from to skip old files in cold storage",
            facts=facts,
        )
    if all(problem.check in (COLD, UNREADABLE, OUTDATED) for problem in problems):
        return Failure(
            f"Verification is incomplete:\n  {lines}",
            exit_code=ExitCode.POLICY_OUTDATED,
            remedy="run `replicad-archive run --once TARGET` to add a checkpoint signed with the current keys, "
            "or use --policy to add the policy from before the key change",
            facts=facts,
        )
    if all(problem.check in (COLD, UNREADABLE, OUTDATED, UNERASED) for problem in problems):
        return Failure(
            f"An erasure is incomplete:\n  {lines}",
            exit_code=ExitCode.ERASED,
            remedy="run `replicad-archive run --once TARGET` with the nodes' erasure_keys as --erasure-key; "
            "to disregard the orders of a stolen key, pass those keys to `verify` too",
            facts=facts,
        )
    return Failure(f"Verification failed:\n  {lines}", exit_code=ExitCode.VERIFY_FAILED, facts=facts)


def load_policies(files: Sequence[Path]) -> list[Policy]:
    return [read_policy(file)[1] for file in files]


def verify_options(
    policies: Sequence[Policy], config: Config | None, erasure_keys: Sequence[str], **fields: Any
) -> VerifyOptions:
    """Build VerifyOptions that trust ``policies``, ``erasure_keys`` and ``config``. ``fields`` sets the rest."""
    trusted = [fixed_policy(policy) for policy in policies]
    if config:
        trusted.append(partial(config_policy, config))
        erasure_keys = [*erasure_keys, *config.erasure_keys]
    return VerifyOptions(trusted, erasure_keys=erasure_keys, origins=origins_of(policies), **fields)
