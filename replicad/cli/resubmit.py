"""The ``replicad-cli quarantine resubmit`` command, a front end to :mod:`replicad.admin.resubmit`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from functools import partial

from replicad.admin.resubmit import Repost, RepostResult, committed_copies, known_orders, repost_records
from replicad.cli.connect import fill_from_config, make_client, run
from replicad.cli.errors import Failure, service_failure
from replicad.cli.options import Session
from replicad.cli.output import Output, confirm
from replicad.client import Record
from replicad.config.model import Config
from replicad.errors import ErrorVariant, ExitCode, ServiceError
from replicad.text.human import count_text

TIMEOUT_S = 30.0  # per message; long enough to ride out a failover


def post_again(
    session: Session, config: Config, records: Iterable[Record], *, write_concern: str, is_confirmed: bool
) -> None:
    """Repost each record under its original ID. Raises Failure if any post fails or conflicts."""
    output = Output(session)
    results = Counter[RepostResult]()
    orders = known_orders(config)
    fill_from_config(session, config)

    def report(repost: Repost) -> None:
        record, result, offset = repost
        results[result] += 1
        if session.json or result in (RepostResult.CONFLICT, RepostResult.ERASED):  # text output omits successes
            text = f"{record.id}: conflict: offset {offset} has the same ID with different content"
            if result is RepostResult.ERASED:
                text = f"{record.id}: skipped: the record with this ID was erased"
            output.show(text, {"id": record.id, "was_at": record.offset, "offset": offset, "result": result.value})

    async def work() -> None:
        prompt = None if is_confirmed else _confirm_deleted
        async with make_client(session, timeout_s=TIMEOUT_S) as client:
            await repost_records(
                client,
                records,
                orders=orders,
                write_concern=write_concern,
                report=report,
                confirm_dropped=prompt,
                find_copies=partial(committed_copies, config),
            )

    try:
        run(work())
    except ServiceError as error:
        failure = service_failure(error).of_post(error)
        failure.message = f"{failure.message} (so far: {_summary(results)})"
        if error.variant == ErrorVariant.LIMITED:
            failure.remedy = ""  # the default remedy suggests --stream, which this command does not accept
        raise failure from error
    if not session.json:
        output.write(f"{_summary(results)}\n")
    if count := results[RepostResult.CONFLICT]:
        raise Failure(
            f"{count_text(count, 'message')} not posted: the ID is already in the log with different content",
            exit_code=ExitCode.CONFLICT,
            remedy="view the quarantine entry with `replicad-cli quarantine show` and post these messages under new "
            "IDs",
        )


def _confirm_deleted(begin: int) -> None:
    """Ask for confirmation before reposting records from below the log's start offset.

    Retention has deleted that part of the log, so the cluster can no longer detect whether they are duplicates.
    """
    text = f"The log starts at offset {begin}, so these records may have been committed and later deleted."
    confirm(f"{text}\nPost them again?", "yes")


def _summary(results: Counter[RepostResult]) -> str:
    erased = f", {results[RepostResult.ERASED]} skipped as erased" if results[RepostResult.ERASED] else ""
    return (
        f"{results[RepostResult.POSTED]} posted, {results[RepostResult.PRESENT]} already in the log, "
        f"{results[RepostResult.CONFLICT]} conflicts{erased}"
    )
