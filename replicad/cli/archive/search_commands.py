"""``replicad-archive list`` and ``count``, which share their options and output with ``replicad-cli``."""
# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from replicad.archive.layout import cluster_in
from replicad.archive.verify import ArchiveRejected, VerifyOptions
from replicad.auditor.proof_files import read_checkpoint
from replicad.cli.archive.options import (
    load_policies,
    no_erasure_key_option,
    open_runner,
    open_target,
    spark_option,
    target_options,
    verification_failure,
    verify_options,
)
from replicad.cli.connect import find_encryption
from replicad.cli.count import checked_cut, count_options, print_counts
from replicad.cli.filters import QUERY_HELP, HintPrinter, QueryCommand, filter_options
from replicad.cli.listing import KEY_FILE_HELP, check_list_options, range_options
from replicad.cli.options import FORMATS, FilePath, Session, epilog, key_file_option, output_option
from replicad.cli.output import Output
from replicad.cli.proofs import policies_option
from replicad.cli.records import RecordPrinter, event_time_option, printing_options
from replicad.client.cursor import Range
from replicad.client.evidence import describe
from replicad.client.read.counting import count_request, selection_of
from replicad.config.digests import QUERY_VERSION
from replicad.log.checkpoint import cluster_of
from replicad.log.limits import MAX_INT64
from replicad.query.filters import Filter
from replicad.text.human import count_text
from replicad.text.json_text import time_text
from replicad.wire.pages import PAGE_BYTES
from replicad.wire.public import PAGE_RECORDS, ReadRequest, decode_count
from replicad.wire.records import Record
from replicad.wire.timeline import FirstKeys

if TYPE_CHECKING:  # needs pyarrow
    from replicad.archive.search import ArchiveSearch

_FILTERS: tuple[str, ...] = (
    "query",
    "id",
    "author",
    "headers",
    "text",
    "since",
    "until",
    "timezone",
    "clock",
    "extract",
)
_FILTERS += ("include_system", "include_undecided")
_RESULT_HELP = """\
The output formats are those of replicad-cli. A note on standard error states
  what was covered; in JSON, its `searched` object has log, from_offset,
  before_offset, first_day, last_time, files and query_version.
Exit code 10: a required file is modified, missing or not verified; 7: it
  cannot be read; 2: there are several histories and you must choose one; 16:
  records were withheld, because an erasure order needs --erasure-key."""


def _search_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that a search of an archive needs in addition to those of ``replicad-cli``."""
    options = (
        policies_option("Public keys from `replicad-cli policy`, which select the cluster. Required; can be repeated."),
        click.option(
            "--checkpoint",
            "checkpoint_files",
            type=FilePath(),
            multiple=True,
            metavar="FILE",
            help="Also read the files up to this saved checkpoint, and check that they match it. Can be repeated.",
        ),
        click.option(
            "--log", "logs", multiple=True, metavar="FOLDER", help="The history to search, if a cluster has several."
        ),
        no_erasure_key_option,
        event_time_option,
        click.option("--scan", is_flag=True, help="Parse every record, in order to detect all unparsed ones; slower."),
        spark_option,
    )
    for option in reversed(options):
        command = option(command)
    return command


@click.command(
    "list",
    cls=QueryCommand,
    epilog=epilog(
        QUERY_HELP,
        _RESULT_HELP,
        """\
Examples:
  # Show what anna did in March
  replicad-archive list /srv/archive user.name:anna --policy policy --since 2026-03-01 --until 2026-04-01

  # Export all of her actions with proof, for an auditor
  replicad-archive list s3://audit/archive user.name:anna --policy policy --output evidence >anna.evidence""",
    ),
)
@target_options
@range_options
@filter_options
@printing_options
@_search_options
@key_file_option(KEY_FILE_HELP)
@partial(output_option, formats=(*FORMATS, "csv", "evidence"))
@click.pass_obj
def list_command(session: Session, /, *, key_file: Path | None, fields: list[str], full: bool, **options: Any) -> None:
    """Print the records in TARGET that match a query.

    This is a batch job: it reads and verifies every file in the period before it prints anything. Only --since and
    --until in arrival time, --from and --before reduce that work.
    """
    check_list_options(session, options, fields=fields, key_file=key_file)
    output = Output(session)
    last = options["last"]
    limit = options["limit"]
    request = ReadRequest(
        options["from_offset"],
        "committed",
        limit=next(number for number in (last, limit, MAX_INT64) if number is not None),
        min_size=0,
        filter=_filter_of(session, options),
        before_offset=MAX_INT64 if options["before_offset"] is None else options["before_offset"],
        newest_first=options["newest_first"] or last is not None,
        scan=options["scan"],
        event_order=FirstKeys(0, newest_first=False) if options["order"] == "event" else None,
    )
    selection = Range(request.from_offset or 0, filter=request.filter, limit=limit, end=request.before_offset)
    description = describe(selection, last) if session.evidence else ""
    printer = RecordPrinter(output, options, fields=fields, full=full)
    encryption = None if session.evidence else find_encryption(key_file)
    with _searching(output, request, options, is_evidence=session.evidence) as search:
        explanation = search.explanation()
        matches = islice(search.matches(newest_first=options["newest_first"]), limit)
        with HintPrinter(output, options).around_results(explanation, is_empty=not search.total):
            if session.evidence:
                for line in search.evidence(matches, query=description):
                    output.write(line)
                return
            for page in _pages(encryption.open(match.record) if encryption else match.record for match in matches):
                printer.print(page, explanation)
            printer.finish()


@click.command(
    "count",
    cls=QueryCommand,
    epilog=epilog(
        QUERY_HELP,
        _RESULT_HELP,
        """\
Examples:
  # Count a year's SSH logins by address
  replicad-archive count /srv/archive event.action:ssh_login --by source.ip --since 1y --policy policy

  # Count across two clusters, on Spark
  replicad-archive count s3://audit/archive --every 1d --policy eu.policy --policy us.policy --spark spark://spark:7077""",
    ),
)
@target_options
@count_options
@_search_options
@partial(output_option, formats=(*FORMATS, "csv"))
@click.pass_obj
def count_command(session: Session, /, **options: Any) -> None:
    """Count the records in TARGET, optionally by field value or time.

    This is a batch job, like `list`. With the policies of several clusters, it counts the records of all of them.
    """
    cut = checked_cut(options)
    output = Output(session)
    arguments = ("by", "every", "timezone", "distinct", "sum", "seen", "scan", "from_offset", "before_offset")
    request = count_request(_filter_of(session, options), **{name: options[name] for name in arguments})
    kept = selection_of(request, is_current=False, **{name: options[name] for name in ("top", "rarest", "new_since")})
    with _searching(output, decode_count(request.SerializeToString()), options, is_count=True) as search:
        counts = search.counts(request, kept)
    with HintPrinter(output, options).around_results(counts.explanation, is_empty=not counts.total):
        print_counts(output, counts, cut=cut, timezone=options["timezone"])


def _filter_of(session: Session, options: dict[str, Any]) -> Filter:
    return Filter.of(stream=options["stream"] or session.stream or None, **{name: options[name] for name in _FILTERS})


def _pages(records: Iterable[Record]) -> Iterator[list[Record]]:
    """Group records for printing, because a table's columns are as wide as its first page needs."""
    page = []
    size_bytes = 0
    for record in records:
        page.append(record)
        size_bytes += len(record.payload)
        if len(page) >= PAGE_RECORDS or size_bytes >= PAGE_BYTES:
            yield page
            page = []
            size_bytes = 0
    if page:
        yield page


@contextmanager
def _searching(
    output: Output, request: ReadRequest, options: dict[str, Any], *, is_count: bool = False, is_evidence: bool = False
) -> Iterator[ArchiveSearch]:
    """Run the search, state what it covered, and yield it so that the caller can print the results."""
    target = open_target(options["url"], options["timeout_s"])
    from replicad.archive.findings import SearchPlan
    from replicad.archive.reading import missing_erasure_key
    from replicad.archive.search import ArchiveSearch
    from replicad.archive.spool import open_spool

    kept = {str(file): read_checkpoint(file) for file in options["checkpoint_files"]}
    policies = load_policies(options["policy_files"])
    trust = verify_options(
        policies,
        None,
        options["erasure_keys"],
        kept=kept,
        consumer=options["consumer"],
        has_no_erasure_key=options["has_no_erasure_key"],
    )
    logs = _logs_by_cluster(trust, options["logs"])
    if len(logs) > 1 and (not is_count or request.from_offset or request.before_offset != MAX_INT64):
        raise click.UsageError(
            "Each cluster has its own offsets; for `list`, --from and --before, pass the --policy of only one."
        )
    plan = SearchPlan(
        request=request, event_time=tuple(options["event_time"]), is_count=is_count, is_evidence=is_evidence
    )
    with open_spool() as spool:
        search = ArchiveSearch(plan, spool)
        try:
            with open_runner(options["spark"]) as runner, closing(output.progress_line()) as progress:
                search.run(target, trust, logs, warn=output.warn, progress=progress.show, run=runner)
        except ArchiveRejected as error:
            raise verification_failure(target, error.problems) from error
        _note_coverage(output, search)
        # A list shows which records were withheld, but a count or an evidence file would look complete.
        if not (search.withheld and (is_count or is_evidence)):
            yield search
        if search.withheld:
            raise missing_erasure_key(search.withheld)


def _logs_by_cluster(trust: VerifyOptions, folders: Sequence[str]) -> dict[str, str]:
    """Return the clusters that the policies list, each with its --log or "". Raises click.UsageError."""
    logs = dict.fromkeys(map(cluster_of, trust.origins), "")
    if not logs:
        raise click.UsageError("Specify --policy, with the file that `replicad-cli policy >policy` writes.")
    for folder in folders:
        directory = f"log={folder.removeprefix('log=').rstrip('/')}"
        if logs.get(cluster_in(directory)) != "":
            raise click.UsageError(
                f"Invalid --log {folder!r}; specify one folder for each cluster that has a --policy."
            )
        logs[cluster_in(directory)] = directory
    for name, checkpoint in trust.kept.items():
        if cluster_of(checkpoint.origin) not in logs:
            raise click.UsageError(f"--checkpoint {name} belongs to a cluster that has no --policy.")
    return logs


def _note_coverage(output: Output, search: ArchiveSearch) -> None:
    for coverage in search.coverages:
        history = coverage.history
        offsets = search.offsets_of(coverage)
        first_day = history.links[0].file.name.day
        last_time = time_text(history.time_ms)
        span = f"offsets {offsets.start} to {offsets[-1]}" if offsets else "no records"
        files = count_text(len(history.links), "verified file")
        fields = {
            "log": history.directory,
            "from_offset": offsets.start,
            "before_offset": offsets.stop,
            "first_day": first_day,
            "last_time": last_time,
            "files": len(history.links),
            "query_version": QUERY_VERSION,
        }
        text = f"searched {span} of {history.directory} in {files} from {first_day} to {last_time}"
        output.note(f"{text}, with query version {QUERY_VERSION}", searched=fields)
