"""The ``replicad-archive`` program. Imports are deferred so that ``--help`` works without the ``archive`` extra."""
# ruff: noqa: PLC0415

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from replicad import __version__
from replicad.archive import report
from replicad.archive.keys import BatchKeys, stored_keys
from replicad.archive.verify import UNERASED
from replicad.auditor.period import report as period_report
from replicad.auditor.proof_files import read_checkpoint, read_policy
from replicad.auditor.trust_anchors import fixed_policy
from replicad.cli import main as cli_main
from replicad.cli.archive import search_commands
from replicad.cli.archive.options import (
    check_days,
    load_policies,
    no_erasure_key_option,
    open_runner,
    open_target,
    policy_option,
    spark_option,
    target_options,
    verification_failure,
    verify_options,
)
from replicad.cli.errors import TERMINATED, Failure
from replicad.cli.options import (
    CommandGroup,
    FilePath,
    OutputPath,
    Session,
    all_signatures_option,
    common_options,
    drill_option,
    epilog,
    node_keys_option,
    offset,
    output_option,
    period,
)
from replicad.cli.output import Output
from replicad.cli.proofs import chosen_record, record_options, show_receipt
from replicad.cli.verification import trusted_cluster
from replicad.cli.verify_period import PeriodCommand, period_options, period_options_of
from replicad.config.file import load_for_tool
from replicad.errors import ExitCode
from replicad.log.policy import policy_keys
from replicad.log.public_key import parse_vkey
from replicad.security.keyring import keyring_of
from replicad.storage.trust_anchors import TrustAnchors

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
TARGET is a directory or s3://BUCKET/PREFIX. For S3, set AWS_ACCESS_KEY_ID
  and AWS_SECRET_ACCESS_KEY, or use any other boto3 credential source. For
  servers other than Amazon S3, also set AWS_ENDPOINT_URL.
TMPDIR (default: /var/tmp) needs space for one file of up to 600 MiB per core,
  and for the results of a search.
Other variables and exit codes are the same as for replicad-cli."""
    ),
)
@click.version_option(__version__, prog_name=PROGRAM, message="%(prog)s %(version)s")
def program() -> None:
    """Archive a replicad log as Parquet files that you can search, verify and restore."""


program.add_command(search_commands.list_command)
program.add_command(search_commands.count_command)


@program.command(
    epilog=epilog(
        """\
JSON fields, one object per file: path, first, end, sha256, is_new,
  locked_until.
Exit code 3: TARGET is not the consumer's archive or contains another history;
  5: the consumer does not exist; 7: three attempts failed (with --once); 10:
  a file in TARGET contradicts the log.""",
        """\
Examples:
  # Once, as an admin
  replicad-cli consumers add archive --from start --owner archiver

  # Archive all committed records, then exit
  replicad-archive run --once /srv/archive

  # Archive continuously, locking each file for seven years
  replicad-archive run --lock 7y s3://audit/archive""",
    )
)
@target_options
@click.option("--once", is_flag=True, help="Archive all committed records, then exit.")
@click.option(
    "--every",
    "every_s",
    type=period,
    default="1h",
    show_default=True,
    metavar="PERIOD",
    help="Write a file when a record has been pending this long, or when a million records are pending.",
)
@click.option(
    "--lock",
    "lock_s",
    type=period,
    metavar="PERIOD",
    help="Lock each file for this period, such as 400d or 7y, with S3 Object Lock in compliance mode. Irreversible.",
)
@common_options
@click.pass_obj
def run(
    session: Session,
    /,
    *,
    url: str,
    timeout_s: float,
    erasure_keys: Sequence[str],
    lock_s: float | None,
    consumer: str,
    once: bool,
    every_s: float,
) -> None:
    """Continuously copy the log to TARGET.

    Missing or corrupt files are rebuilt as long as the log still contains their records. Retention deletes records only
    after this command has rechecked the archive files that contain them.

    The token must belong to the consumer's owner and have the reader role, and it must not be stream-limited. Unless
    the consumer is named `archive`, add it with --archiver. It is safe to kill the command or run several instances.
    """
    target = open_target(url, timeout_s, lock_s)
    from replicad.archive.service import ArchiveService
    from replicad.cli.connect import make_sync_client
    from replicad.cli.consumers import consumer_remedies

    client = make_sync_client(session, timeout_s=timeout_s)
    with client, consumer_remedies(consumer):
        # Exiting is safe at any point. SIGTERM is a normal stop for a service, but leaves a --once run incomplete.
        exit_code = TERMINATED if once else ExitCode.OK
        signal.signal(signal.SIGTERM, lambda *_: os._exit(exit_code))
        output = Output(session)
        ArchiveService(
            client,
            target,
            output,
            consumer=consumer,
            once=once,
            every_s=every_s,
            erasure_keys=erasure_keys,
        ).run()


@program.command(
    cls=PeriodCommand,
    epilog=epilog(
        """\
JSON fields, one object per log: log, cluster, first, size, root, files,
  files_without_hash, continues, alone_from, needed_by, proved, proved_size,
  proved_time, cosigners, erasures, erased_records, unerased_copies.
  Errors include problems, each with check, path, text.
Exit code 10: a file is modified, missing, unknown or not verified by the
  specified keys; 7: the only problem is that files cannot be read; 14: the
  newest file was signed with keys that --config lists as retired; 16: queries
  still return content that an erasure order covers.
--since adds the JSON object and the exit codes of replicad-cli verify-period.""",
        """\
Examples:
  # Verify the archive with the cluster's public keys
  replicad-archive verify /srv/archive --policy policy

  # Also check that it covers a checkpoint that you saved earlier
  replicad-archive verify s3://audit/archive --policy policy --checkpoint kept

  # Verify a year against its outside timestamps
  replicad-archive verify /srv/archive --tsa-ca tsa.pem --since 2026-01-01 --until 2027-01-01""",
    ),
)
@target_options
@policy_option
@click.option(
    "--former-policy",
    "former_policy_files",
    type=FilePath(),
    multiple=True,
    metavar="FILE",
    help="Like --policy, but TARGET need not contain its log. Can be repeated.",
)
@click.option(
    "--config",
    "config_file",
    type=FilePath(),
    metavar="FILE",
    help="A node config whose keys are used to verify its cluster's files, including batch signatures.",
)
@all_signatures_option
@click.option(
    "--checkpoint",
    "checkpoint_files",
    type=FilePath(),
    multiple=True,
    metavar="FILE",
    help="Check that the newest history contains the records that this checkpoint covers. The checkpoint must "
    "predate the newest file. Can be repeated.",
)
@click.option("--cluster", metavar="NAME", help="Verify only this cluster's files.")
@click.option(
    "--from",
    "from_offset",
    type=offset,
    default="0",
    metavar="N",
    help="Allow records below offset N to be missing or in cold storage.",
)
@click.option(
    "--keep",
    "keep_s",
    type=period,
    metavar="PERIOD",
    help="Allow files to be missing before a verified file that was archived longer ago than this, such as 7y. "
    "Choose a slightly shorter period than the bucket's expiry rule.",
)
@spark_option
@period_options
@output_option
@click.pass_obj
def verify(
    session: Session,
    /,
    *,
    url: str,
    timeout_s: float,
    erasure_keys: Sequence[str],
    policy_files: Sequence[Path],
    former_policy_files: Sequence[Path],
    config_file: Path | None,
    all_signatures: bool,
    checkpoint_files: Sequence[Path],
    cluster: str | None,
    consumer: str,
    from_offset: int,
    keep_s: float | None,
    spark: str | None,
    **period_arguments: Any,
) -> None:
    """Verify all files in TARGET without contacting the cluster.

    With --tsa-ca and --since, also check the newest history as `replicad-cli verify-period` does. That needs no policy.
    An --erasure-key on the command line then also approves the erasures that it has signed, and fails on any other.
    """
    check_days("--keep", keep_s)
    check = None
    if any(value not in (None, (), []) for value in period_arguments.values()):
        # The variable holds the keys that the operator trusts, which need not be the auditor's.
        is_explicit = click.get_current_context().get_parameter_source("erasure_keys") is ParameterSource.COMMANDLINE
        check = period_options_of(erasure_keys=erasure_keys if is_explicit else (), **period_arguments)
    target = open_target(url, timeout_s)
    output = Output(session)
    from replicad.archive import reading
    from replicad.archive.period import check_archive

    config = load_for_tool(config_file, as_node=False) if config_file else None
    if all_signatures and not config:
        raise click.UsageError("--all-signatures requires --config, which lists the keys that signed the batches")
    if keep_s is not None and not (policy_files or config):
        raise click.UsageError("--keep requires --policy or --config, because anyone could forge an old file")
    if config and cluster and cluster != config.cluster:
        raise click.UsageError(
            f"--config is for cluster {config.cluster}, not {cluster}; omit either --config or --cluster."
        )
    options = verify_options(
        load_policies(policy_files),
        config,
        erasure_keys,
        keyring=keyring_of(config) if config else None,
        all_signatures=all_signatures,
        kept={str(file): read_checkpoint(file) for file in checkpoint_files},
        cluster=config.cluster if config else cluster or "",
        consumer=consumer,
        from_offset=from_offset,
        expired_ms=0 if keep_s is None else round((time.time() - keep_s) * 1000),
    )
    options = replace(options, policies=[*options.policies, *map(fixed_policy, load_policies(former_policy_files))])
    with open_runner(spark) as runner, closing(output.progress_line()) as progress:
        result = reading.verify(target, options, progress.show, run=runner)
    report.show(result, target, options, output)
    # An unfinished erasure exits with code 16, which also means that the period was verified, so it must not skip that.
    problems = result.problems
    if check and all(problem.check == UNERASED for problem in problems):
        archives = [archive for archive in result.archives.values() if archive.histories]
        if len(archives) != 1:
            raise click.UsageError("A period can be verified for only one cluster at a time; specify --cluster.")
        with closing(output.progress_line()) as progress:
            checked = check_archive(target, archives[0], check, progress.show)
        period_report.show(checked, output)
    elif check:
        problems = [problem for problem in problems if problem.check != UNERASED]
    if problems:
        raise verification_failure(target, problems)


@program.command(
    epilog=epilog(
        """\
JSON fields: log, log_id, size, root, last_epoch, newest_ms. --out adds file,
  begin, proved, and former_keys, each with node, public_key and until. --drill
  adds former_keys and the fields of replicad-cli restore --drill. --newest
  adds policy, policy_index and retired_keys.
Exit code 10: a required file is modified, missing or not verified; 7: it
  cannot be read; 2: there are several histories and you must choose one;
  14: the newest file was signed with keys that --config lists as retired.""",
        """\
Examples:
  # Write a backup file, then restore each node from it
  replicad-archive restore s3://audit/archive --policy policy --out log.backup
  replicad-cli restore log.backup --policy policy

  # Rehearse both steps; TMPDIR needs space for two copies of the log
  replicad-archive restore s3://audit/archive --policy policy --drill""",
    )
)
@target_options
@click.option(
    "--config",
    "config_file",
    type=FilePath(),
    metavar="FILE",
    help="The config of a node to restore. Its keys are trusted as if passed with --policy.",
)
@click.option("--out", type=OutputPath(), metavar="FILE", help="The backup file to create.")
@drill_option
@click.option("--dry-run", is_flag=True, help="With --newest, read only the newest files and show where the log ends.")
@policy_option
@click.option("--log", metavar="FOLDER", help="The history to restore, if there are several for this cluster.")
@click.option(
    "--newest", is_flag=True, help="Choose the history of the newest --policy that has one. List policies oldest first."
)
@node_keys_option
@click.option(
    "--checkpoint",
    "checkpoint_files",
    type=FilePath(),
    multiple=True,
    metavar="FILE",
    help="With --drill, a saved checkpoint whose records must be restored. Can be repeated.",
)
@all_signatures_option
@click.option("--before", "before_offset", type=offset, metavar="N", help="Use only files that start below offset N.")
@click.option("--unproved", is_flag=True, help="Also restore records that no verified checkpoint covers.")
@output_option
@click.pass_obj
def restore(
    session: Session,
    /,
    *,
    url: str,
    timeout_s: float,
    erasure_keys: Sequence[str],
    config_file: Path | None,
    out: Path | None,
    drill: bool,
    dry_run: bool,
    newest: bool,
    node_keys: Sequence[str],
    checkpoint_files: Sequence[Path],
    all_signatures: bool,
    policy_files: Sequence[Path],
    log: str | None,
    unproved: bool,
    consumer: str,
    before_offset: int | None,
) -> None:
    """Create a backup file from a cluster's archive in TARGET.

    Use this command if all nodes have been lost. It requires only a policy or a config with the cluster's public keys.
    Records that retention has deleted remain in the archive but are not included in the backup.
    """
    if [out is not None, drill, dry_run].count(True) != 1:
        raise click.UsageError("Specify exactly one of --out, --drill and --dry-run.")
    if (checkpoint_files or all_signatures) and not drill:
        raise click.UsageError("--checkpoint and --all-signatures require --drill.")
    if newest and (log or unproved or config_file):
        raise click.UsageError("--newest relies on --policy alone; omit --log, --unproved and --config.")
    if dry_run and not newest:
        raise click.UsageError("--dry-run requires --newest.")
    target = open_target(url, timeout_s)
    output = Output(session)
    from replicad.admin.drill import drill_keyring, drilling
    from replicad.archive.conversion import Conversion
    from replicad.archive.newest import PolicySeries
    from replicad.cli.restore import run_drill
    from replicad.storage.backup import check_missing

    config = load_for_tool(config_file, as_node=False) if config_file else None
    loaded = [read_policy(file) for file in policy_files]
    policies = [file.policy for file in loaded]
    cluster = trusted_cluster(policies, config)
    options = verify_options(
        policies, config, erasure_keys, cluster=cluster, consumer=consumer, before_offset=before_offset
    )
    series = None
    if newest:
        series = PolicySeries([file.text.decode(errors="replace") for file in loaded])
        options = replace(options, policies=[*options.policies, series.newest_for])
    conversion = Conversion(target, options, output, series=series, log=log, unproved=unproved)
    if series and dry_run:
        conversion.show_end(series)
        return
    candidates = [*map(parse_vkey, node_keys), *(key for policy in policies for key in policy_keys(policy))]
    keys = BatchKeys(cluster, [*candidates, *stored_keys(target, cluster)], config)
    if out:
        check_missing(out)
        archive, history, fields = conversion.write(out, keys)
        report.show_restored(out, archive, history, keys, output, fields=fields)
        return
    trust_anchors = TrustAnchors(options.policies, kept={str(file): read_checkpoint(file) for file in checkpoint_files})
    with drilling() as rehearsal:
        backup = rehearsal.directory / "archive.backup"
        _, _, fields = conversion.write(backup, keys)
        if all_signatures and keys.substitutes:
            raise Failure(
                f"Verification failed: no known key matches some batches from {', '.join(keys.substitutes)}",
                exit_code=ExitCode.VERIFY_FAILED,
                remedy="pass the nodes' former keys with --node-key",
            )
        signing_keys = [key.public_key for key in keys.needed]
        run_drill(
            rehearsal,
            backup,
            output,
            cluster=cluster,
            keyring=drill_keyring(cluster, config, node_keys=signing_keys, erasure_keys=erasure_keys),
            trust_anchors=trust_anchors,
            unproved=unproved,
            all_signatures=all_signatures,
            source_fields=fields,
        )


@program.command(
    epilog=epilog(
        """\
JSON fields: id, offset, headers (null if bare), erased, receipt.
Exit code 5: the record was not found; 2: several records match; 10: it is not
  verified or may be in a corrupt file; 7: it may be in an unreadable file;
  16: an erasure order covers it, and needs --erasure-key.""",
        """\
Examples:
  # Create a receipt for a record that retention has deleted
  replicad-archive receipt /srv/archive order-7 --policy policy --payload-out order-7.json >order-7.tlog-proof""",
    )
)
@target_options
@record_options
@policy_option
@no_erasure_key_option
@output_option
@click.pass_obj
def receipt(
    session: Session,
    /,
    *,
    url: str,
    timeout_s: float,
    erasure_keys: Sequence[str],
    has_no_erasure_key: bool,
    consumer: str,
    message_id: str | None,
    at: int | None,
    bare: bool,
    payload_out: Path | None,
    policy_files: Sequence[Path],
) -> None:
    """Print proof that a record is in the log, using only TARGET.

    The receipt reveals no other records and can be checked with replicad-cli verify-receipt. Looking up a record by ID
    searches all files, whereas --offset searches only the file that contains the record. This command does not check
    signatures unless you specify --policy.
    """
    target = open_target(url, timeout_s)
    output = Output(session)
    from replicad.archive.reading import ArchiveReader
    from replicad.archive.receipt import receipt_of

    chosen = chosen_record(message_id, at)
    policies = load_policies(policy_files)
    options = verify_options(
        policies,
        None,
        erasure_keys,
        cluster=trusted_cluster(policies, None) if policies else "",
        consumer=consumer,
        has_no_erasure_key=has_no_erasure_key,
    )
    proof, record = receipt_of(ArchiveReader(target, options), chosen, output.warn)
    show_receipt(output, proof.encode(bare=bare), record, payload_out, bare=bare)
