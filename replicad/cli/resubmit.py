"""``replicad-cli quarantine resubmit``: post quarantined messages again."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice

from replicad.admin.text import count_text
from replicad.cli.connect import fill_from_config, make_client, run
from replicad.cli.errors import Failure, service_failure
from replicad.cli.options import Session
from replicad.cli.output import Output, confirm
from replicad.client import AsyncClient, Record
from replicad.config.model import Config
from replicad.errors import ExitCode, Forbidden, IdConflict, ServiceError

CONCURRENT_POSTS = 512  # the client sends them together in a few frames
TIMEOUT_S = 30.0  # for each message; enough for a failover


def post_again(
    session: Session, config: Config, records: Iterable[Record], *, write_concern: str, is_confirmed: bool
) -> None:
    """Post each record with its id. Raises Failure if one cannot be posted, or has a conflict."""
    output, results = Output(session), Counter[str]()
    fill_from_config(session, config)

    async def work() -> None:
        remaining = iter(records)
        async with make_client(session, timeout_s=TIMEOUT_S) as client:

            async def one(record: Record) -> tuple[str, int | None]:
                try:
                    posted = await client.repost(record, write_concern=write_concern)
                except IdConflict as conflict:
                    return "conflict", conflict.offset
                return "present" if posted.duplicate else "posted", posted.offset

            while some := list(islice(remaining, CONCURRENT_POSTS)):
                if not (is_confirmed or results):
                    await _confirm_if_dropped(client, some[0].offset)
                answers = await asyncio.gather(*map(one, some), return_exceptions=True)
                failed = None
                for record, answer in zip(some, answers, strict=True):
                    if isinstance(answer, BaseException):
                        failed = failed or answer
                        continue
                    result, offset = answer
                    results[result] += 1
                    if session.json or result == "conflict":
                        text = f"{record.id}: conflict: offset {offset} has this id with different content"
                        fields = {"id": record.id, "was_at": record.offset, "offset": offset, "result": result}
                        output.show(text, fields)
                if failed is not None:
                    raise failed

    try:
        run(work())
    except ServiceError as error:
        failure = service_failure(error).of_post(error)
        failure.message = f"{failure.message} (before that: {_summary(results)})"
        raise failure from error
    if not session.json:
        output.write(f"{_summary(results)}\n")
    if count := results["conflict"]:
        raise Failure(
            f"{count_text(count, 'message')} not posted: the log has the same id with different content",
            exit_code=ExitCode.CONFLICT,
            remedy="print the entry with `replicad-cli quarantine show`, and post these messages with another id",
        )


async def _confirm_if_dropped(client: AsyncClient, offset: int) -> None:
    """Ask the operator if the log has dropped this offset: it cannot tell duplicates then."""
    with suppress(Forbidden):  # a token that may only post
        if offset < (begin := (await client.status()).begin):
            text = f"The log begins at offset {begin}, so these records may have been committed and dropped since."
            confirm(f"{text}\nPost them again?", "yes")


def _summary(results: Counter[str]) -> str:
    return f"{results['posted']} posted, {results['present']} already in the log, {results['conflict']} conflicts"
