"""The program ``replicad-archive``. Its commands import what they need, so that ``--help`` works without the extra."""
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
from typing import TYPE_CHECKING, Any

import click

from replicad import __version__
from replicad.archive.target import Directory, Target
from replicad.cli import main as cli_main
from replicad.cli.errors import TERMINATED, Failure
from replicad.cli.evidence import config_policy
from replicad.cli.options import (
    FilePath,
    Group,
    Session,
    common_options,
    epilog,
    offset,
    output_option,
    period,
    timeout_option,
)
from replicad.cli.output import Output, ProgressLine, count_text, escape_text
from replicad.cli.proofs import cosigners_fields, cosigners_text, read_checkpoint, read_policy, second_text
from replicad.config.file import load_config
from replicad.config.model import Config
from replicad.errors import ExitCode
from replicad.log.checkpoint import Checkpoint
from replicad.log.limits import MAX_INT64
from replicad.log.policy import Policy
from replicad.security.keyring import keyring_of
from replicad.wire.json_text import time_text

if TYPE_CHECKING:
    from replicad.archive.verify import Checked, Report, Wanted

PROGRAM = "replicad-archive"
SHOWN_PROBLEMS = 20


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program and return its exit code."""
    return cli_main.main(list(sys.argv[1:] if argv is None else argv) or ["--help"], program=program)


@click.group(
    PROGRAM,
    cls=Group,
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
    function = timeout_option("30s", "How long to wait for an answer of a server.")(function)
    function = click.option(
        "--consumer", default="archive", show_default=True, metavar="NAME", help="The consumer that writes this TARGET."
    )(function)
    return click.argument("url", metavar="TARGET")(function)


_policy_option = click.option(
    "--policy",
    "policy_files",
    type=FilePath(),
    multiple=True,
    metavar="FILE",
    help="Public keys from `replicad-cli policy`; can be repeated.",
)


def _open(url: str, timeout_s: float, lock_s: float | None = None) -> Target:
    is_bucket = url.startswith("s3://")
    if missing := [each for each in ("pyarrow", *["boto3"] * is_bucket) if find_spec(each) is None]:
        text = f"{PROGRAM} needs {' and '.join(missing)}"
        raise Failure(text, exit_code=ExitCode.CONFIG, remedy="pip install 'replicad[archive]'")
    if not url.removeprefix("s3://") or (not is_bucket and ":/" in url):
        raise click.UsageError(f"TARGET is {url!r}; give a directory or s3://BUCKET/PREFIX.")
    if is_bucket:
        from replicad.archive.s3 import Bucket

        return Bucket(url, timeout_s=timeout_s, lock_s=lock_s)
    if lock_s is not None:
        raise click.UsageError("--lock needs a bucket; give s3://BUCKET/PREFIX, or omit it.")
    return Directory(Path(url))


@program.command(
    epilog=epilog(
        """\
JSON fields, one object for each file: path, first, end, sha256, is_new.
Exit code 3: the archive does not continue at the consumer's position; 5: there
  is no such consumer; 7: with --once, three attempts have failed; 10: TARGET
  has a file that is not the log's.""",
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
def run(session: Session, /, *, url: str, timeout_s: float, lock_s: float | None, **options: Any) -> None:
    """Copy the log to TARGET, and keep doing so.

    This needs a token with the role reader that owns the consumer. It is safe to kill it, and to run several.
    """
    target = _open(url, timeout_s, lock_s)
    from replicad.archive.service import Service
    from replicad.cli.connect import node_addresses
    from replicad.cli.consumers import without_remedy
    from replicad.client import Client

    addresses, certificate = node_addresses(session), session.certificate
    client = Client(addresses, timeout_s=timeout_s, ca=session.ca, certificate=certificate, key=session.key)
    with client, without_remedy(options["consumer"]):
        signal.signal(signal.SIGTERM, lambda *_: os._exit(ExitCode.OK if not options["once"] else TERMINATED))
        Service(client, target, Output(session), **options).run()


@program.command(
    epilog=epilog(
        """\
JSON fields, one object for each log: log, cluster, first, size, root, files,
  files_without_hash, continues, proved, proved_size, proved_time, cosigners.
  The error has problems, each with check, path and text.
Exit code 10: a file is changed, missing or unknown, or is not proved by the
  given keys.""",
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
    help="A node's config: verify its cluster with its keys, and each batch's signature, as restore does.",
)
@click.option(
    "--checkpoint",
    "checkpoint_files",
    type=FilePath(),
    multiple=True,
    metavar="FILE",
    help="A checkpoint from before the newest file; the archive must have its records. Can be repeated.",
)
@click.option("--cluster", metavar="NAME", help="Verify only the files of this cluster.")
@click.option("--from", "from_offset", type=offset, default="0", metavar="N", help="Records below N may be missing.")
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
    **options: Any,
) -> None:
    """Verify all files in TARGET, without a cluster."""
    target, output = _open(url, timeout_s), Output(session)
    from replicad.archive.verify import Wanted

    config = load_config(config_file, signs=False, dials=False) if config_file else None
    wanted = Wanted(
        policies=_policies(policy_files, config),
        keyring=keyring_of(config) if config else None,
        kept={str(each): read_checkpoint(each) for each in checkpoint_files},
        cluster=config.cluster if config else cluster or "",
        **options,
    )
    report = _verified(target, wanted, output)
    faulty = {problem.path.partition("/")[0] for problem in report.problems}
    for folder, files in report.logs.items():
        is_faulty = not faulty.isdisjoint((folder, ""))
        output.show(_log_text(files, wanted, is_faulty=is_faulty), _log_fields(files, is_faulty=is_faulty))
    if report.problems:
        lines = _problem_lines(target, report)
        facts: dict[str, object] = {"problems": [each._asdict() for each in report.problems]}
        raise Failure("\n  ".join(["Verification failed:", *lines]), exit_code=ExitCode.VERIFY_FAILED, facts=facts)


@program.command(
    epilog=epilog(
        """\
JSON fields: file, log, begin, size, root, proved.
Exit code 10: a file that is needed is changed, missing or not proved.""",
        """\
Examples:
  # Then restore each node from the file
  replicad-archive restore s3://audit/archive --config /etc/replicad.yaml --out log.backup
  replicad-cli restore log.backup""",
    )
)
@_target_options
@click.option(
    "--config",
    "config_file",
    type=FilePath(),
    required=True,
    metavar="FILE",
    help="The config of a node of the cluster.",
)
@click.option("--out", type=FilePath(), required=True, metavar="FILE", help="The backup file to create.")
@_policy_option
@click.option("--log", metavar="FOLDER", help="The folder of the log, if the archive has several of this cluster.")
@click.option(
    "--before", "before_offset", type=offset, default=str(MAX_INT64), metavar="N", help="Only files that begin below N."
)
@click.option("--unproved", is_flag=True, help="Also restore records that no checkpoint proves.")
@output_option
@click.pass_obj
def restore(
    session: Session,
    /,
    *,
    url: str,
    timeout_s: float,
    config_file: Path,
    out: Path,
    policy_files: Sequence[Path],
    log: str | None,
    unproved: bool,
    **options: Any,
) -> None:
    """Write a backup file with the log of a cluster in TARGET.

    Use it after all nodes are lost. It needs no node and no private key. Records that retention has dropped stay
    in the archive only.
    """
    target, output = _open(url, timeout_s), Output(session)
    from replicad.archive.restore import files_to_restore, write_backup
    from replicad.archive.verify import Wanted
    from replicad.storage.backup import check_missing

    check_missing(out)
    config = load_config(config_file, signs=False, dials=False)
    report = _verified(target, Wanted(_policies(policy_files, config), cluster=config.cluster, **options), output)
    for line in _problem_lines(target, report):
        output.note(line)
    files = files_to_restore(report, log=log, unproved=unproved)
    with closing(ProgressLine("writing", output)) as progress:
        begin = write_backup(target, files, out, keyring=keyring_of(config), progress=progress.show)
    last = files[-1]
    (size, root), is_proved = last.end, last.proved == last.end
    output.show_completed(
        f"{out}: {count_text(size - begin, 'record')}{f' from offset {begin}' * bool(begin)} "
        f"up to {time_text(last.points[last.end])}, root {root.hex()}, "
        f"{'proved' if is_proved else 'not proved'}\nrestore each node from it: replicad-cli restore {out}",
        {
            "file": str(out),
            "log": last.name.folder,
            "begin": begin,
            "size": size,
            "root": root.hex(),
            "proved": is_proved,
        },
    )


def _policies(files: Sequence[Path], config: Config | None) -> list[Callable[[Checkpoint], Policy]]:
    given = [partial(_always, read_policy(each)[1]) for each in files]
    return [*given, *([partial(config_policy, config)] if config else [])]


def _always(policy: Policy, _: Checkpoint) -> Policy:
    return policy


def _verified(target: Target, wanted: Wanted, output: Output) -> Report:
    from replicad.archive.verify import verify as verify_target

    with closing(ProgressLine("verifying", output)) as progress:
        report = verify_target(target, wanted, progress.show)
    for remark in report.remarks:
        output.note(remark)
    return report


def _problem_lines(target: Target, report: Report) -> list[str]:
    lines = [escape_text(f"{target}/{each.path}: {each.text}") for each in report.problems]
    more = len(lines) - SHOWN_PROBLEMS
    return lines if more <= 0 else [*lines[:SHOWN_PROBLEMS], f"and {more} more; --output json has all"]


def _last_proved(files: Sequence[Checked]) -> Checked | None:
    return next((each for each in reversed(files) if each.proof), None)


def _log_fields(files: Sequence[Checked], *, is_faulty: bool) -> dict[str, object]:
    first, last, proved = files[0], files[-1], _last_proved(files)
    return {
        "log": first.name.folder,
        "cluster": first.name.cluster,
        "first": first.name.first,
        "size": last.end[0],
        "root": last.end[1].hex(),
        "files": len(files),
        "files_without_hash": sum(not each.has_hash for each in files),
        "continues": first.before.name.folder if first.before else None,
        "proved": proved is not None and not is_faulty,
        "proved_size": proved.proved[0] if proved else 0,
        "proved_time": time_text(proved.points[proved.proved]) if proved else None,
        "cosigners": cosigners_fields(proved.proof.cosigners) if proved and proved.proof else {},
    }


def _log_text(files: Sequence[Checked], wanted: Wanted, *, is_faulty: bool) -> str:
    first, (size, root), proved = files[0], files[-1].end, _last_proved(files)
    span = f"offsets {first.name.first} to {size - 1} in {count_text(len(files), 'file')}"
    lines = [f"{first.name.folder}: {span}, size {size}, root {root.hex()}"]
    if first.before:
        lines.append(f"continues {first.before.name.folder} after a restore")
    if proved and proved.proof:
        _, cosigners, nodes = proved.proof
        when = f" at {second_text(min(cosigners.values()))}" if cosigners else ""
        lines.append(
            f"{'apart from the problems below, ' * is_faulty}proved up to offset {proved.proved[0] - 1} of "
            f"{time_text(proved.points[proved.proved])}, by {cosigners_text(cosigners, nodes)}{when}"
        )
    else:
        lines.append("not proved" + ": without --policy, it may have been rewritten" * (not wanted.policies))
    if count := sum(not each.has_hash for each in files):
        lines.append(f"later files will also record the SHA-256 of {count_text(count, 'file')}")
    if not wanted.kept:
        lines.append("only the cluster's size or a kept --checkpoint shows that the newest files are there")
    return "\n  ".join(lines)
