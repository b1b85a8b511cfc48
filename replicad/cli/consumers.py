"""The ``replicad-cli consumers`` commands."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, run_with_client
from replicad.cli.errors import service_failure
from replicad.cli.options import CommandGroup, Session, common_options, epilog, offset, period, timeout_option
from replicad.cli.output import Output
from replicad.client import AsyncClient, Consumer, Principal
from replicad.errors import ErrorVariant, Forbidden, NotFound, OffsetExpired
from replicad.text.human import count_text, escape_text
from replicad.text.units import period_text

T = TypeVar("T")

_FIELDS = """\
JSON fields: name, position, lag, lag_ms, warn_after_ms, owner, note,
  version, action, origin, commit_size, released, release_age_ms, fault,
  plain, given_up, begin, expired, limited, erasures_finished, archiver."""
_PLACE = "start|end|OFFSET|TIME"


@contextmanager
def consumer_remedies(name: str = "") -> Iterator[None]:
    """Convert service errors raised in the ``with`` block to failures with consumer-specific remedies.

    The default remedies are about messages and tokens, so they would be misleading for consumer commands. If the block
    reads records on behalf of a consumer, pass the consumer's ``name``.
    """
    try:
        yield
    except OffsetExpired as error:
        failure = service_failure(error)
        how = f"run `replicad-cli consumers reset {name} --to start`" if name else "specify `start` as the position"
        failure.remedy = f"to skip the deleted records, {how}"
        raise failure from error
    except (NotFound, Forbidden) as error:
        failure = service_failure(error)
        if isinstance(error, NotFound) or error.variant in (ErrorVariant.NOT_OWNER, ErrorVariant.LIMITED):
            failure.remedy = ""  # the node's error message already includes a remedy
        raise failure from error


def _request(session: Session, timeout_s: float, call: Callable[[AsyncClient], Awaitable[T]]) -> T:
    """Run a single consumer request and return its result."""
    with consumer_remedies():
        return run_with_client(session, call, timeout_s=timeout_s)


def _show(session: Session, verb: str, consumer: Consumer) -> None:
    """Print the state of a consumer after a change. ``verb`` describes the change, for example "added"."""
    text = f"{verb} consumer {consumer.name}: position {consumer.position}, lag {count_text(consumer.lag, 'record')}"
    if consumer.given_up > consumer.begin:  # --give-up-below covers records that are still in the log
        text += f"; offsets {consumer.begin} to {consumer.given_up - 1} may be deleted without being archived"
    Output(session).show_completed(text, consumer._asdict())


def warn_if_archiver(output: Output, consumer: Consumer) -> None:
    """Warn that changing an archiver's position does not make it skip records."""
    if consumer.released is not None:  # only archivers issue deletion approvals
        output.hint(
            f"{consumer.name} belongs to an archiver, which resumes from the end of its archive regardless of this "
            "position; only the archiver can approve records for deletion"
        )


def _options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options shared by all consumer commands, and pass the Session object as the first argument."""
    function = click.pass_obj(function)
    function = common_options(function)
    return timeout_option(DEFAULT_TIMEOUT, "How long to wait for a response.")(function)


def _settings(function: Callable[..., None]) -> Callable[..., None]:
    """Add the consumer settings shared by ``add`` and ``reset``."""
    function = click.option(
        "--archiver",
        is_flag=True,
        help="Declare that replicad-archive will use the consumer, so that retention waits for it by default. The name "
        "`archive` implies this.",
    )(function)
    function = click.option(
        "--plain/--no-plain",
        default=None,
        help="Declare that the consumer is not an archiver. If it is listed in retention.wait_for, records can then be "
        "deleted as soon as its position has passed them.",
    )(function)
    function = click.option(
        "--warn-after",
        "warn_after_s",
        type=period,
        metavar="PERIOD",
        help="Report a warning in the cluster status if a record is pending for longer than this (initially 3h).",
    )(function)
    return click.option(
        "--owner",
        metavar="PRINCIPAL",
        help="Principal allowed to advance the position, in addition to admins. Must have the `reader` role.",
    )(function)


@click.group(
    "consumers",
    cls=CommandGroup,
    invoke_without_command=True,
    epilog=epilog(
        """\
POSITION: the offset of the next record to process.
LAG, AGE: the number of pending records and the age of the oldest one.""",
        _FIELDS,
        """\
Examples:
  # List all consumers
  replicad-cli consumers""",
    ),
)
@_options
def command(session: Session, timeout_s: float) -> None:
    """List, add, reset and remove named consumers.

    A consumer is a named reader whose position is stored in the log. Without a subcommand, this command lists the
    consumers. All changes require the `admin` role.
    """
    if click.get_current_context().invoked_subcommand:
        return
    output = Output(session)

    async def fetch(client: AsyncClient) -> tuple[list[Consumer], Principal]:
        return await client.list_consumers(), await client.principal()

    consumers, principal = _request(session, timeout_s, fetch)
    titles = ("NAME", "POSITION", "LAG", "AGE", "WARN-AFTER", "OWNER")
    output.table(titles, [(_cells(consumer), consumer._asdict()) for consumer in consumers])
    if limited := [escape_text(consumer.name) for consumer in consumers if consumer.limited]:
        output.hint(
            f"these consumers have read only some streams, so they do not advance retention: {', '.join(limited)}"
        )
    if principal.streams:
        output.note(f"the token is stream-limited, so only consumers owned by {principal.name} are shown")
    elif not consumers:
        output.hint("there are no consumers; add one with `replicad-cli consumers add NAME --from start`")


def _cells(consumer: Consumer) -> list[str]:
    age = period_text(consumer.lag_ms / 1000) if consumer.lag else ""
    warn_after = period_text(consumer.warn_after_ms / 1000)
    cells = (consumer.name, consumer.position, consumer.lag, age, warn_after, consumer.owner)
    return [escape_text(str(cell)) for cell in cells]


@command.command(
    epilog=epilog(
        _FIELDS,
        """\
Examples:
  # For a program that reads the entire log with the "siem" token
  replicad-cli consumers add siem --from start --owner siem

  # For a second archiver
  replicad-cli consumers add offsite --from start --owner archiver --archiver

  # For a nightly job that needs only new records
  replicad-cli consumers add report --from end --warn-after 26h""",
    )
)
@click.argument("name")
@click.option("--from", "place", required=True, metavar=_PLACE, help="Initial position.")
@_settings
@_options
def add(session: Session, /, *, name: str, place: str, owner: str | None, timeout_s: float, **settings: Any) -> None:
    """Create a consumer."""
    added = _request(session, timeout_s, lambda client: client.add_consumer(name, place, owner=owner or "", **settings))
    _show(session, "added", added)


@command.command(
    epilog=epilog(
        _FIELDS,
        """\
Examples:
  # Redeliver the last two days of records
  replicad-cli consumers reset siem --to 2d

  # Change only the owner
  replicad-cli consumers reset siem --owner siem-2""",
    )
)
@click.argument("name")
@click.option("--to", "place", metavar=_PLACE, help="New position.")
@click.option(
    "--give-up-below",
    type=offset,
    metavar="OFFSET",
    help="Allow retention to delete records below OFFSET even if they are not archived. They may be lost permanently.",
)
@_settings
@_options
def reset(session: Session, /, *, name: str, timeout_s: float, **changes: Any) -> None:
    """Change a consumer's position or settings.

    Any replicad-cli consume process that is currently using this consumer exits with code 6.
    """
    consumer = _request(session, timeout_s, lambda client: client.reset_consumer(name, **changes))
    _show(session, "reset", consumer)
    if changes["place"] not in (None, "start"):  # the admin may have meant to skip records
        warn_if_archiver(Output(session), consumer)


@command.command(epilog=epilog(_FIELDS, "Examples:\n  replicad-cli consumers remove siem"))
@click.argument("name")
@_options
def remove(session: Session, name: str, timeout_s: float) -> None:
    """Remove a consumer.

    Unless retention.wait_for lists it, retention no longer waits for the consumer.
    """
    _show(session, "removed", _request(session, timeout_s, lambda client: client.remove_consumer(name)))
