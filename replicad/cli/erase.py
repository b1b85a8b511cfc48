"""The ``replicad-cli erase`` command, a front end to :mod:`replicad.admin.erasure` and :mod:`replicad.admin.orders`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import click

from replicad.admin.erasure import Pair, Selection, Terms, parse_pairs, records_at
from replicad.admin.orders import Outcome, Survey, carry_out, check_trusted, orders_for, survey
from replicad.cli.connect import DEFAULT_TIMEOUT, find_encryption, make_client, run
from replicad.cli.errors import Failure
from replicad.cli.filters import QUERY_HELP, QueryCommand, filter_options
from replicad.cli.listing import KEY_FILE_HELP
from replicad.cli.options import (
    FilePath,
    OutputPath,
    Session,
    common_options,
    epilog,
    key_file_option,
    offset,
    period,
    timeout_option,
)
from replicad.cli.output import Output, OutputClosed, confirm
from replicad.client import AsyncClient, Record
from replicad.client.orders import orders_of_cluster
from replicad.client.streams import filter_of
from replicad.errors import ExitCode, Forbidden
from replicad.limits.callers import is_subject
from replicad.log.erasure import Order, Orders, make_order
from replicad.log.order_book import ORDER_BYTES_PER_RECORD, ErasureKeys, OrderBook, sign_order
from replicad.security.order_files import read_orders, save_orders
from replicad.security.signing_key import Signer, load_erasure_signer
from replicad.text.human import count_text, escape_text
from replicad.text.zones import parse_zone

SAVED_ORDERS = "erasure.orders"

_SELECTORS = ("query", "stream", "id", "author", "headers", "text", "since", "until")
_CAVEATS = {
    "encrypted": "could not be searched because of encryption; pass --fernet-key-file",
    "unparsed": "could not be searched by field; search for the value as a word instead",
    "compressed": "could not be searched because of compression; select any matches with --offset",
    "near_match": "matched only inside a longer word or in another encoding, and will be kept; use --offset to erase",
    "derived": "matched only by a derived field, and will be erased too; to keep them, narrow the query",
    "other_time": "will not be erased on the nodes, where the time differs; check the time zone and the milliseconds",
    "in_id": "will keep the search terms in the ID or author, which cannot be erased",
    "system": "of replicad's own matched but cannot be erased",
    "incomplete": "may have further parts that are not on the nodes; check the archive",
    "not_on_nodes": "could not be previewed, and will be erased only where both offset and time match exactly",
}
#: The caveats about records that are selected, but that the nodes cannot erase because they do not have them.
_UNMATCHED = ("other_time", "not_on_nodes")
_WHAT_REMAINS = (
    "Erasure keeps each record's ID, author, time and length, and an ID derived from the content can confirm a guess. "
    "Backups, snapshots, exports, freed disk blocks and rare fragments in log.db are not erased, and a sender can post "
    "the content again; see docs/operate/erasure.md"
)


@click.command(
    "erase",
    cls=QueryCommand,
    epilog=epilog(
        QUERY_HELP,
        """\
Words also match in headers, and REPLICAD_STREAM is ignored. Use
  --include-system to erase the read records of earlier searches as well.
JSON output: the records as in `list`, then a summary with records,
  read_records (matching but not selected), caveats, complete (false if
  matches may remain), orders (their numbers), pending_nodes,
  pending_archives, copies and capacity (roughly how many more records the
  cluster could erase before this command).
Exit code 0: all nodes that respond have finished; 8: the erasure is
  committed, but not finished within --wait; 9: it may still be committed;
  3: a node does not trust the key, and nothing was erased. After 8 or 9, it
  is safe to run the command again.""",
        """\
Examples:
  # Erase all records that contain an address
  replicad-cli erase anna@example.org --reason "request 17" --signing-key erasure.key

  # Confirm that nothing is left
  replicad-cli erase anna@example.org --dry-run

  # Submit the saved orders again, for example after a restore
  replicad-cli erase --orders erasure.orders""",
    ),
)
@partial(filter_options, include_undecided=None)
@click.option("--offset", "offsets", type=offset, multiple=True, metavar="N", help="Select a record; can be repeated.")
@click.option(
    "--records",
    "records_file",
    type=FilePath(),
    metavar="FILE",
    help="Select the records in a CSV file of OFFSET,TIME rows, such as the result of SQL on the archive.",
)
@click.option(
    "--orders",
    "orders_file",
    type=FilePath(),
    metavar="FILE",
    help="Submit the saved orders in this file or directory. With --signing-key, sign them first.",
)
@click.option(
    "--sign-new",
    is_flag=True,
    help="With --orders, also sign those that are neither in the log nor validly signed. Anyone could have added them.",
)
@click.option("--signing-key", type=FilePath(), metavar="FILE", help="The private erasure key; can be a pipe.")
@click.option(
    "--file",
    type=OutputPath(),
    metavar="FILE",
    help=f"Append a copy of the order to this file, for restores.  [default: {SAVED_ORDERS} next to the key]",
)
@click.option("--reason", metavar="TEXT", help="A reference, such as a ticket number. It stays in the log.")
@click.option("--dry-run", is_flag=True, help="Only show the matching records.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--wait",
    "wait_s",
    type=period,
    default="10m",
    show_default=True,
    metavar="PERIOD",
    help="How long to wait for the nodes to finish.",
)
@key_file_option(KEY_FILE_HELP)
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for a response.")
@common_options
@click.pass_obj
def command(
    session: Session,
    /,
    *,
    offsets: tuple[int, ...],
    records_file: Path | None,
    orders_file: Path | None,
    sign_new: bool,
    signing_key: Path | None,
    file: Path | None,
    reason: str | None,
    dry_run: bool,
    yes: bool,
    wait_s: float,
    key_file: Path | None,
    timeout_s: float,
    **filters: Any,
) -> None:
    """Permanently erase the content of records.

    The command previews the matches, signs an order with the erasure key, saves a copy, submits it, and waits for the
    nodes to finish. An order cannot be canceled. Receipts and checkpoints stay valid.

    Records are downloaded and matched locally, because nodes may record search terms in the log. Only --stream,
    --author and the time range are sent, so use them to speed up the search. Requires the `reader` role for all
    streams.
    """
    has_query = any(filters[name] for name in _SELECTORS)
    if [has_query, bool(offsets or records_file), bool(orders_file)].count(True) != 1:
        raise click.UsageError("select records with a query and filters, with --offset and --records, or with --orders")
    if filters.pop("extract"):
        raise click.UsageError("erase does not support --extract")
    filters["stream"] = filters["stream"] or False  # REPLICAD_STREAM must not hide matches in other streams
    terms = Terms(filter_of(filters, default_stream=""))  # type: ignore[arg-type]
    if orders_file and reason is not None:
        raise click.UsageError("saved orders keep their reasons; omit --reason")
    if sign_new and not (orders_file and signing_key):
        raise click.UsageError("--sign-new requires --orders and --signing-key")
    if not (dry_run or orders_file):
        _check_reason(reason, terms, has_key=signing_key is not None)
    signer = load_erasure_signer(signing_key) if signing_key else None
    if signing_key and not (file or dry_run):
        file = _file_next_to(signing_key)
    output = Output(session)
    connect = partial(make_client, session, timeout_s=timeout_s, encryption=find_encryption(key_file))
    pairs = _pairs_in(records_file) if records_file else set()
    invalid_lines: list[str] = []
    saved = read_orders(orders_file, invalid_lines.append) if orders_file else []
    for text in invalid_lines:
        output.warn(text)
    if session.stream and has_query:
        output.warn(
            f"REPLICAD_STREAM is ignored, so all streams are searched; to limit this, pass --stream {session.stream}"
        )

    async def preview() -> _Plan:
        async with connect() as client:
            planner = await _Planner.start(client, output, signer)
            if orders_file:
                plan = await planner.plan_saved(saved, sign_new=sign_new, invalid_lines=len(invalid_lines))
            else:
                selection = await planner.select(filters, terms if has_query else None, offsets, pairs)
                plan = planner.plan_new(selection, reason, is_search=has_query)
            free_bytes = planner.nodes.master.erasure_free_bytes
            if free_bytes is not None:  # hidden from stream-limited tokens
                plan.capacity = free_bytes // ORDER_BYTES_PER_RECORD
            return plan

    plan = run(preview())
    with suppress(OutputClosed):
        output.flush()
    if plan.records and plan.capacity is not None:
        output.hint(f"remaining capacity: this cluster can erase about {plan.capacity:,} more records in its lifetime")
    if dry_run:
        output.show_completed("; ".join([plan.intention, *plan.left_out]), plan.summary | {"orders": []})
        return
    if plan.orders and not yes:
        output.hint(_WHAT_REMAINS)
        confirm(f"Permanently erase {plan.scope} in cluster {escape_text(plan.cluster)}?", "erase")
    if plan.orders and signer and file:
        save_orders(file, plan.orders)  # first, so that a restore can never lack a committed order
        output.hint(f"saved the order in {file}; a restore will apply it from there even if you interrupt this command")
    _report(output, plan, run(_carry_out(connect, output, plan.orders, wait_s)))


@dataclass
class _Plan:
    """What the command is about to do."""

    cluster: str
    orders: list[Order]  # signed, unless this is a dry run
    records: int  # the number of records that are selected or listed
    matched: int  # how many of them the nodes have
    scope: str
    left_out: list[str] = field(default_factory=list)  # the reasons that matches may remain
    read_records: int = 0
    caveats: dict[str, int] = field(default_factory=dict)
    capacity: int | None = None  # in records, before these orders

    @property
    def intention(self) -> str:
        if self.records:
            return f"{self.scope} to erase"
        return "nothing is selected" if self.left_out else "no records to erase"

    @property
    def summary(self) -> dict[str, object]:
        counts = {"records": self.records, "read_records": self.read_records, "caveats": self.caveats}
        return {**counts, "complete": not self.left_out, "capacity": self.capacity}


@dataclass
class _Planner:
    """Previews an erasure. Nothing leaves this process until the operator has confirmed it."""

    client: AsyncClient
    output: Output
    signer: Signer | None
    principal: str
    nodes: Survey

    @classmethod
    async def start(cls, client: AsyncClient, output: Output, signer: Signer | None) -> _Planner:
        """Check the token and the key before the long search, and warn about nodes that it cannot cover."""
        principal = await client.principal()
        if principal.streams:
            raise Forbidden(f"{principal.name} is limited to streams; erase needs a reader token for all streams")
        if is_subject(principal.name):  # otherwise, the order would be saved before the nodes reject the token
            raise Forbidden(f"{principal.name} has a signed token; erase needs a reader token from the tokens file")
        planner = cls(client, output, signer, principal.name, await survey(client))
        if signer:
            check_trusted(planner.nodes, planner._signed([make_order([(0, 0)], by="-", reason="-")]))
        master = planner.nodes.master
        for name in planner.nodes.unreachable:
            output.warn(f"{name} is unreachable; it will apply the erasures when it returns")
        for status in planner.nodes.statuses:
            if status.erasures_finished < master.erasures:
                output.warn(f"{status.node} has not finished erasure {master.erasures} yet")
            if status.begin < master.begin:
                output.warn(f"{status.node} retains older records than the master; select them with --records")
        return planner

    def _signed(self, orders: list[Order]) -> list[Order]:
        if self.signer is None:
            return orders
        cluster = self.nodes.first.cluster
        return [
            sign_order(order, cluster=cluster, key_id=self.signer.key_id, sign=self.signer.sign) for order in orders
        ]

    async def select(
        self, filters: dict[str, Any], terms: Terms | None, offsets: Sequence[int], pairs: set[Pair]
    ) -> Selection:
        """Show and return the records that match ``terms``, or else the listed ones."""
        progress = self.output.progress_line()
        zone = parse_zone(filters["timezone"]) if filters["timezone"] else None

        def show(record: Record) -> None:
            progress.close()
            with suppress(OutputClosed):  # otherwise `| head` would exit with 0 before ordering the erasure
                self.output.records([record], zone=zone)

        selection = Selection(self.client, include_system=filters["include_system"], show=show)
        with closing(progress):
            if terms:
                await selection.add_matches(filters, terms, progress.fraction("searching"))
            else:
                await selection.add_listed(offsets, pairs, begin=self.nodes.master.begin)
        with suppress(OutputClosed):
            if selection.derived:
                self.output.flush()
                self.output.note("the following records match only by a field that is derived from their own fields")
                self.output.records(selection.derived, zone=zone)
            self.output.flush()
        return selection

    def plan_new(self, selection: Selection, reason: str | None, *, is_search: bool) -> _Plan:
        """Show what the selection has left out, and create its orders."""
        caveats = {name: caveat.count for name, caveat in selection.caveats.items()}
        records = len(selection.pairs)
        orders = orders_for(selection.pairs, by=self.principal, reason=reason) if reason and self.signer else []
        return _Plan(
            self.nodes.first.cluster,
            self._signed(orders),
            records=records,
            matched=records - sum(caveats.get(name, 0) for name in _UNMATCHED),
            scope=count_text(records, "record"),
            left_out=_show_caveats(self.output, selection, begin=self.nodes.master.begin if is_search else 0),
            read_records=len(selection.skipped_reads),
            caveats=caveats,
        )

    async def plan_saved(self, saved: Sequence[Order], *, sign_new: bool, invalid_lines: int) -> _Plan:
        """Show saved orders, each with the number of records that it matches on the nodes.

        Others may be able to write to the file, so an order is used only if the log or a signature vouches for it.
        """
        first = self.nodes.first
        keys = ErasureKeys(first.cluster, first.erasure_keys)
        book = OrderBook(keys, saved)
        genuine = set(book.signed)
        if self.signer:
            of_node = await orders_of_cluster(self.client)
            genuine.update(OrderBook(keys, [*saved, *of_node.orders], logged=of_node.logged).committed)
        skipped = [order for order in book.orders if order not in genuine and not sign_new]
        if not self.signer and len(skipped) == len(book.orders):
            check_trusted(self.nodes, skipped)  # raises, and explains why
        for order in skipped:
            why = "no key in erasure_keys has signed it"
            if self.signer:
                why += ", and the log lacks it; if it is yours, pass --sign-new"
            self.output.warn(f"skipped the order {order.reason!r} (by {order.by}): {why}")
        orders = self._signed([order for order in book.orders if order in genuine or sign_new])
        check_trusted(self.nodes, orders)
        matched: set[int] = set()
        for order in orders:
            covers = Orders([order]).covers
            matches = []
            async for record in records_at(self.client, set(order.offsets), begin=self.nodes.master.begin):
                if covers(record.id, offset=record.offset, time_ms=record.time_ms):
                    matches.append(record)
            matched.update(record.offset for record in matches)
            unerased = sum(not record.erased for record in matches)
            text = f"{order.reason} (by {order.by}): {count_text(len(order.offsets), 'record')}, "
            text += f"{len(matches)} on the nodes, {unerased} not erased yet"
            if order not in genuine:
                text += "; NEW, and not validly signed"
                with suppress(OutputClosed):
                    self.output.records([record for record in matches if not record.erased])
            fields = {"reason": order.reason, "by": order.by, "records": len(order.offsets)}
            with suppress(OutputClosed):
                self.output.show(escape_text(text), fields | {"matches": len(matches), "unerased": unerased})
        records = len({pair for order in orders for pair in zip(order.offsets, order.times_ms, strict=True)})
        scope = f"{count_text(records, 'record')} in {count_text(len(orders), 'order')}"
        left_out = []
        if count := len(skipped) + invalid_lines:
            left_out.append(f"skipped {count_text(count, 'saved order')} (see the notes)")
        return _Plan(first.cluster, orders, records=records, matched=len(matched), scope=scope, left_out=left_out)


async def _carry_out(
    connect: Callable[[], AsyncClient], output: Output, orders: Sequence[Order], wait_s: float
) -> Outcome:
    with closing(output.progress_line()) as progress:
        async with connect() as client:
            return await carry_out(client, orders, wait_s=wait_s, progress=progress.show)


def _report(output: Output, plan: _Plan, outcome: Outcome) -> None:
    """Print the result, whose last line names everything that is left. Raises Failure if a node has not finished."""
    pending_nodes = [*outcome.unfinished, *outcome.unreachable]
    fields = plan.summary | {
        "orders": outcome.numbers,
        "pending_nodes": pending_nodes,
        "pending_archives": outcome.archives,
        "copies": outcome.copies,
    }
    if outcome.unfinished:
        is_committed = bool(outcome.numbers) or not plan.orders
        state = "committed" if is_committed else "submitted but not committed yet"
        reasons = "; ".join(f"{node}: {why}" for node, why in outcome.unfinished.items())
        raise Failure(
            f"The erasure is {state}, and has not finished: {escape_text(reasons)}",
            exit_code=ExitCode.CONCERN_TIMEOUT if is_committed else ExitCode.UNKNOWN_OUTCOME,
            remedy="the nodes continue on their own; follow them with `replicad-cli status`, or run this command again",
            facts=fields,
        )
    for node, text in outcome.copies.items():
        output.warn(f"{node}: {text}")
    parts = [plan.intention]
    if plan.orders:
        orders = f"order{'s' if len(outcome.numbers) > 1 else ''} {', '.join(map(str, outcome.numbers))}"
        parts = [f"erased {count_text(plan.matched, 'record')} with {orders}"]
        if not plan.matched:
            parts = [f"committed {orders}, but no record on the nodes matches"]
        elif plan.matched < plan.records:
            parts.append(f"the nodes do not have the other {plan.records - plan.matched}")
    if pending_nodes:
        parts.append(f"not confirmed on {', '.join(pending_nodes)}")
    if outcome.archives:
        parts.append(f"pending in the archive (consumer {', '.join(outcome.archives)})")
    if outcome.copies:
        parts.append(f"copies may remain on {', '.join(outcome.copies)}")
    output.show_completed(escape_text("; ".join([*parts, *plan.left_out])), fields)


def _check_reason(reason: str | None, terms: Terms, *, has_key: bool) -> None:
    if not has_key or reason is None:
        raise click.UsageError("specify --signing-key and --reason, or --dry-run")
    if terms.occur_in(reason):
        raise click.UsageError("--reason contains the search terms and can never be erased; use a ticket number")
    try:
        make_order([(0, 0)], by="unknown", reason=reason)
    except ValueError as exc:
        raise click.UsageError(str(exc)) from exc


def _file_next_to(signing_key: Path) -> Path:
    if signing_key.is_fifo():
        raise click.UsageError(f"the key is a pipe, so specify where to save the order, as in --file {SAVED_ORDERS}")
    file: Path = OutputPath().convert(signing_key.with_name(SAVED_ORDERS), None, None)
    return file


def _pairs_in(file: Path) -> set[Pair]:
    try:
        return parse_pairs(file.read_bytes())
    except ValueError as exc:
        raise click.UsageError(f"{file}: {exc}") from exc


def _show_caveats(output: Output, selection: Selection, *, begin: int) -> list[str]:
    """Print a note for everything that needs attention, and return short phrases for what was left out."""
    left_out = []
    for name, caveat in selection.caveats.items():
        offsets = ", ".join(map(str, caveat.examples))
        more = ", ..." if caveat.count > len(caveat.examples) else ""
        output.note(f"{count_text(caveat.count, 'record')} (at {offsets}{more}) {_CAVEATS[name]}")
    if count := sum(caveat.count for name, caveat in selection.caveats.items() if name not in (*_UNMATCHED, "derived")):
        left_out.append(f"matches may remain in {count_text(count, 'record')} (see the notes)")
    if selection.skipped_reads:
        reads = count_text(len(selection.skipped_reads), "read record")
        output.note(
            f"{reads} also matched; they show who searched for this, or what a reader of this name has read; to erase "
            "them, pass --include-system"
        )
        left_out.append(f"matches remain in {reads}")
    if len(selection.histories) > 1:
        output.note("records lost in a restore or forced promotion were not searched; query the archive for them")
        left_out.append("earlier histories were not searched")
    if begin:
        output.note(f"offsets below {begin} have expired and were not searched; query the archive and use --records")
        left_out.append("expired records were not searched")
    return left_out
