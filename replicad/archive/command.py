"""The program ``replicad-archive``. Its commands import what they need, so that ``--help`` works without the extra.

TARGET is the archive's directory or bucket. A *policy* has the public keys that the user trusts. A *checkpoint* is a
size and Merkle root of the log that the nodes have signed. An *origin* is the name of a log in checkpoints; a restore
changes it. A *history* is a chain of files in which each continues the one before.
"""
# ruff: noqa: PLC0415

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import click

from replicad import __version__
from replicad.admin.evidence import config_policy, fixed_policy
from replicad.admin.proof_files import read_checkpoint, read_policy
from replicad.admin.text import escape_text
from replicad.archive import report
from replicad.archive.keys import BatchKeys, policy_keys, stored_keys
from replicad.archive.target import Directory, Target
from replicad.archive.verify import COLD, UNREADABLE, ArchiveProblem, VerifyOptions
from replicad.cli import main as cli_main
from replicad.cli.errors import TERMINATED, Failure
from replicad.cli.options import (
    CommandGroup,
    FilePath,
    Session,
    common_options,
    epilog,
    offset,
    output_option,
    period,
    timeout_option,
)
from replicad.cli.output import Output, ProgressLine
from replicad.cli.proofs import chosen_record, policies_option, record_options, show_receipt
from replicad.config.file import load_for_tool
from replicad.config.model import Config
from replicad.config.units import DAY_S, period_text
from replicad.errors import ExitCode
from replicad.log.checkpoint import cluster_of
from replicad.log.policy import OUTDATED, Policy
from replicad.security.keyring import keyring_of

PROGRAM = "replicad-archive"


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program and return its exit code."""
    arguments = list(sys.argv[1:] if argv is None else argv)
    return cli_main.main(arguments or ["--help"], program=program)


@click.group(
    PROGRAM,
    cls=CommandGroup,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=epilog(
        """\
TARGET is a directory, or s3://BUCKET/PREFIX. For S3, set AWS_ACCESS_KEY_ID
  and AWS_SECRET_ACCESS_KEY, or use any other source of credentials of boto3;
  for another server than Amazon's, also AWS_ENDPOINT_URL.
TMPDIR, by default /var/tmp, needs space for one file: up to 600 MiB.
The other variables and the exit codes are those of replicad-cli."""
    ),
)
@click.version_option(__version__, prog_name=PROGRAM, message="%(prog)s %(version)s")
def program() -> None:
    """Keep a replicad log as Parquet files that are a table, evidence and a backup."""


def _target_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the argument TARGET, and the options that all commands have."""
    function = timeout_option("30s", "How long to wait for an answer of a server.")(function)
    function = click.option(
        "--consumer", default="archive", show_default=True, metavar="NAME", help="The consumer that writes this TARGET."
    )(function)
    return click.argument("url", metavar="TARGET")(function)


_policy_option = policies_option("Public keys from `replicad-cli policy`; can be repeated.")


def _open_target(url: str, timeout_s: float, lock_s: float | None = None) -> Target:
    """Return the directory or the bucket.

    It also reports a missing library, so a command must call it before it imports a module that needs pyarrow.
    """
    if lock_s is not None and lock_s < DAY_S:
        raise click.UsageError(f"--lock is {period_text(lock_s)}; give at least 1d. The unit m is minutes, not months.")
    is_bucket = url.startswith("s3://")
    libraries = ["pyarrow", "boto3"] if is_bucket else ["pyarrow"]
    missing = [library for library in libraries if find_spec(library) is None]
    if missing:
        text = f"{PROGRAM} needs {' and '.join(missing)}"
        raise Failure(text, exit_code=ExitCode.CONFIG, remedy="pip install 'replicad[archive]'")
    has_other_scheme = not is_bucket and ":/" in url
    if url in ("", "s3://") or has_other_scheme:
        raise click.UsageError(f"TARGET is {url!r}; give a directory or s3://BUCKET/PREFIX.")
    if is_bucket:
        from replicad.archive.s3 import S3Bucket

        return S3Bucket(url, timeout_s=timeout_s, lock_s=lock_s)
    if lock_s is not None:
        raise click.UsageError("--lock needs a bucket; give s3://BUCKET/PREFIX, or omit it.")
    return Directory(Path(url))


@program.command(
    epilog=epilog(
        """\
JSON fields, one object for each file: path, first, end, sha256, is_new,
  locked_until.
Exit code 3: TARGET is not the consumer's archive, or has another history; 5:
  there is no such consumer; 7: with --once, three attempts have failed; 10:
  TARGET has a file that contradicts the log.""",
        """\
Examples:
  # Once, as an admin
  replicad-cli consumers add archive --from start --owner archiver

  # Archive what is committed, and end
  replicad-archive run --once /srv/archive

  # Keep archiving; nobody can delete a file for seven years
  replicad-archive run --lock 7y s3://audit/archive""",
    )
)
@_target_options
@click.option("--once", is_flag=True, help="Archive what is committed, and end.")
@click.option(
    "--every",
    "every_s",
    type=period,
    default="1h",
    show_default=True,
    metavar="PERIOD",
    help="Write a file when a record has waited so long, or a million records wait.",
)
@click.option(
    "--lock",
    "lock_s",
    type=period,
    metavar="PERIOD",
    help="Protect each file with S3 Object Lock in compliance mode, such as 400d or 7y. Nobody can undo this.",
)
@common_options
@click.pass_obj
def run(
    session: Session, /, *, url: str, timeout_s: float, lock_s: float | None, consumer: str, once: bool, every_s: float
) -> None:
    """Copy the log to TARGET, and keep doing so.

    A missing or damaged file is written again while the log has its records. Retention drops records only after this
    command has read their files again.

    This needs a token with the role reader and without streams that owns the consumer. It is safe to kill it, and to
    run several.
    """
    target = _open_target(url, timeout_s, lock_s)
    from replicad.archive.service import ArchiveService
    from replicad.cli.connect import node_addresses
    from replicad.cli.consumers import consumer_remedies
    from replicad.client import Client

    addresses = node_addresses(session)
    client = Client(
        addresses, stream=False, timeout_s=timeout_s, ca=session.ca, certificate=session.certificate, key=session.key
    )
    with client, consumer_remedies(consumer):
        # It is safe to stop at any moment. That is how a service ends, but with --once it leaves work undone.
        exit_code = TERMINATED if once else ExitCode.OK
        signal.signal(signal.SIGTERM, lambda *_: os._exit(exit_code))
        ArchiveService(client, target, Output(session), consumer=consumer, once=once, every_s=every_s).run()


@program.command(
    epilog=epilog(
        """\
JSON fields, one object for each log: log, cluster, first, size, root, files,
  files_without_hash, continues, alone_from, needed_by, proved, proved_size,
  proved_time, cosigners. The error has problems, each with check, path, text.
Exit code 10: a file is changed, missing or unknown, or is not proved by the
  given keys; 7: files cannot be read, and nothing else is wrong; 14: the
  newest file was signed with keys that --config lists as retired.""",
        """\
Examples:
  # Prove the archive with the cluster's public keys
  replicad-archive verify /srv/archive --policy policy

  # Also check that it reaches a checkpoint that you have kept
  replicad-archive verify s3://audit/archive --policy policy --checkpoint kept""",
    )
)
@_target_options
@_policy_option
@click.option(
    "--config",
    "config_file",
    type=FilePath(),
    metavar="FILE",
    help="A node's config: verify its cluster with its keys, and each batch's signature.",
)
@click.option(
    "--checkpoint",
    "checkpoint_files",
    type=FilePath(),
    multiple=True,
    metavar="FILE",
    help="A checkpoint from before the newest file; the newest history must have its records. Can be repeated.",
)
@click.option("--cluster", metavar="NAME", help="Verify only the files of this cluster.")
@click.option(
    "--from",
    "from_offset",
    type=offset,
    default="0",
    metavar="N",
    help="Records below N may be missing, or in cold storage.",
)
@output_option
@click.pass_obj
def verify(
    session: Session,
    /,
    *,
    url: str,
    timeout_s: float,
    policy_files: Sequence[Path],
    config_file: Path | None,
    checkpoint_files: Sequence[Path],
    cluster: str | None,
    consumer: str,
    from_offset: int,
) -> None:
    """Verify all files in TARGET, without a cluster."""
    target = _open_target(url, timeout_s)
    output = Output(session)
    from replicad.archive import reading

    config = load_for_tool(config_file, as_node=False) if config_file else None
    if config and cluster and cluster != config.cluster:
        raise click.UsageError(f"--config is for the cluster {config.cluster}, not {cluster}; omit one of the options.")
    options = _verify_options(
        _policies(policy_files),
        config,
        keyring=keyring_of(config) if config else None,
        kept={str(file): read_checkpoint(file) for file in checkpoint_files},
        cluster=config.cluster if config else cluster or "",
        consumer=consumer,
        from_offset=from_offset,
    )
    with closing(ProgressLine("verifying", output)) as progress:
        result = reading.verify(target, options, progress.show)
    report.show(result, target, options, output)
    if result.problems:
        raise _verification_failure(target, result.problems)


def _verification_failure(target: Target, problems: Sequence[ArchiveProblem]) -> Failure:
    """Return the error of ``verify``. A file that cannot be read may be intact, so it has another exit code."""
    lines = "\n  ".join(report.problem_lines(target, problems))
    facts: dict[str, object] = {"problems": [problem._asdict() for problem in problems]}
    if all(problem.check in (COLD, UNREADABLE) for problem in problems):
        return Failure(
            f"Verification is incomplete:\n  {lines}",
            exit_code=ExitCode.TRY_AGAIN,
            remedy="make these files readable, or give --from to pass over old ones in cold storage",
            facts=facts,
        )
    if all(problem.check in (COLD, UNREADABLE, OUTDATED) for problem in problems):
        return Failure(
            f"Verification is incomplete:\n  {lines}",
            exit_code=ExitCode.POLICY_OUTDATED,
            remedy="run `replicad-archive run --once TARGET` to add a checkpoint signed with the current keys, "
            "or add the --policy from before the change",
            facts=facts,
        )
    return Failure(f"Verification failed:\n  {lines}", exit_code=ExitCode.VERIFY_FAILED, facts=facts)


@program.command(
    epilog=epilog(
        """\
JSON fields: file, log, begin, size, root, proved, and former_keys, each with
  node, public_key and until.
Exit code 10: a file that is needed is changed, missing or not proved; 7: it
  cannot be read; 2: there are several histories, and you must choose one;
  14: the newest file was signed with keys that --config lists as retired.""",
        """\
Examples:
  # Then restore each node from the file
  replicad-archive restore s3://audit/archive --policy policy --out log.backup
  replicad-cli restore log.backup --policy policy""",
    )
)
@_target_options
@click.option(
    "--config",
    "config_file",
    type=FilePath(),
    metavar="FILE",
    help="The config of a node to restore. Its keys count like a --policy.",
)
@click.option("--out", type=FilePath(), required=True, metavar="FILE", help="The backup file to create.")
@_policy_option
@click.option("--log", metavar="FOLDER", help="The history to restore, if the archive has several of this cluster.")
@click.option("--before", "before_offset", type=offset, metavar="N", help="Only files that begin below N.")
@click.option("--unproved", is_flag=True, help="Also restore records that no checkpoint proves.")
@output_option
@click.pass_obj
def restore(
    session: Session,
    /,
    *,
    url: str,
    timeout_s: float,
    config_file: Path | None,
    out: Path,
    policy_files: Sequence[Path],
    log: str | None,
    unproved: bool,
    consumer: str,
    before_offset: int | None,
) -> None:
    """Write a backup file with the log of a cluster in TARGET.

    Use it after all nodes are lost. It needs only a policy, or a config with the cluster's public keys. Records that
    retention has dropped stay in the archive only.
    """
    target = _open_target(url, timeout_s)
    output = Output(session)
    from replicad.archive.reading import ArchiveReader
    from replicad.archive.restore import history_to_restore, write_backup
    from replicad.storage.backup import check_missing

    check_missing(out)
    config = load_for_tool(config_file, as_node=False) if config_file else None
    policies = _policies(policy_files)
    cluster = _cluster_of(policies, config)
    options = _verify_options(policies, config, cluster=cluster, consumer=consumer, before_offset=before_offset)
    with closing(ProgressLine("verifying", output)) as progress:
        archive, history = history_to_restore(ArchiveReader(target, options, progress.show), log=log, unproved=unproved)
    report.note_problems(archive, history, target, options, output)
    candidates = [key for policy in policies for key in policy_keys(policy)]
    keys = BatchKeys(cluster, [*candidates, *stored_keys(target, cluster)], config)
    with closing(ProgressLine("writing", output)) as progress:
        write_backup(target, archive, history, out, keys=keys, progress=progress.show)
    report.show_restored(out, archive, history, keys, output)


@program.command(
    epilog=epilog(
        """\
JSON fields: id, offset, headers (null with --bare), receipt.
Exit code 5: no file has the record; 2: several records match; 10: it is not
  proved, or may be in a damaged file; 7: it may be in an unreadable file.""",
        """\
Examples:
  # Prove a record that the nodes have dropped
  replicad-archive receipt /srv/archive order-7 --policy policy --payload-out order-7.json >order-7.tlog-proof""",
    )
)
@_target_options
@record_options
@_policy_option
@output_option
@click.pass_obj
def receipt(
    session: Session,
    /,
    *,
    url: str,
    timeout_s: float,
    consumer: str,
    message_id: str | None,
    at: int | None,
    bare: bool,
    payload_out: Path | None,
    policy_files: Sequence[Path],
) -> None:
    """Print the proof that a record is in the log, from TARGET alone.

    The receipt reveals no other record, and replicad-cli verify-receipt checks it. For an ID, all files are searched;
    for --offset, only the record's own. Without --policy, the signatures are not checked.
    """
    target = _open_target(url, timeout_s)
    output = Output(session)
    from replicad.archive.reading import ArchiveReader
    from replicad.archive.receipt import receipt_of

    chosen = chosen_record(message_id, at)
    policies = _policies(policy_files)
    options = _verify_options(
        policies, None, cluster=_cluster_of(policies, None) if policies else "", consumer=consumer
    )
    proof, record = receipt_of(ArchiveReader(target, options), chosen, lambda text: output.note(escape_text(text)))
    show_receipt(output, proof.encode(bare=bare), record, payload_out, bare=bare)


def _policies(files: Sequence[Path]) -> list[Policy]:
    return [read_policy(file)[1] for file in files]


def _origins(policies: Sequence[Policy]) -> list[str]:
    """Return the names of the logs for which the policies have keys."""
    return sorted({key.name for policy in policies for key in policy.logs})


def _cluster_of(policies: Sequence[Policy], config: Config | None) -> str:
    """Return the one cluster that the keys are for. Raises click.UsageError."""
    clusters = set(map(cluster_of, _origins(policies)))
    if config:
        clusters.add(config.cluster)
    if not clusters:
        raise click.UsageError("Give --policy or --config.")
    if len(clusters) > 1:
        raise click.UsageError(f"The keys are of the clusters {', '.join(sorted(clusters))}; give those of only one.")
    return clusters.pop()


def _verify_options(policies: Sequence[Policy], config: Config | None, **fields: Any) -> VerifyOptions:
    """Return options that trust the policies and the keys of the config, with these other ``fields``."""
    trusted = [fixed_policy(policy) for policy in policies]
    if config:
        trusted.append(partial(config_policy, config))
    return VerifyOptions(trusted, origins=_origins(policies), **fields)
