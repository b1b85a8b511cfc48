"""Record formatting for ``list`` and ``tail``, which print either entire records or selected fields."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from replicad.cli.output import COMMA, Output
from replicad.cli.tables import Columns, shortened, value_in_pipe, value_on_terminal
from replicad.text.csv_text import csv_head, fields_csv
from replicad.text.human import escape_text
from replicad.text.json_text import to_json
from replicad.text.zones import parse_zone
from replicad.wire.record_text import TimeView

if TYPE_CHECKING:  # the client imports gRPC, which is slow
    from replicad.client import Explanation, Record
    from replicad.query.event import Event

_Cells = list[tuple[str, ...]]  # one record's values, with one tuple per field

_JOURNAL_FIELDS = ("__REALTIME_TIMESTAMP", "MESSAGE", "_HOSTNAME", "SYSLOG_IDENTIFIER", "_COMM", "_PID")
_UNPARSED_HINT = "some records are unparsed, so values may be missing here; add @unparsed to --fields to identify them"
_ERASED_HINT = "some records were erased, so their fields are empty; add @erased to --fields to identify them"
_UNDATED_HINT = "@event_time shows the arrival time for undated records; add @undated to --fields to identify them"


def field_names(_ctx: click.Context, _parameter: click.Parameter, lists: tuple[str, ...]) -> list[str]:
    """Parse the field names from a repeatable, comma-separated option. Raises click.BadParameter."""
    names = [name.strip() for text in lists for name in text.split(",")]
    if not all(names):
        raise click.BadParameter("empty field name; separate fields with commas and no spaces, as in verb,user.name")
    return list(dict.fromkeys(names))


event_time_option = click.option(
    "--event-time",
    multiple=True,
    metavar="FIELD",
    callback=field_names,
    help="The fields in the nodes' search.event_time setting, which the log does not contain.",
)


def printing_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add --fields and --full, for :class:`RecordPrinter`."""
    fields = click.option(
        "--fields",
        multiple=True,
        metavar="A,B.C",
        callback=field_names,
        help="Print only these fields as a table. Built-in fields include @offset, @time, @event_time, @author, @id and"
        " @stream.",
    )
    full = click.option(
        "--full", is_flag=True, help="On a terminal, print journal entries in full instead of summarizing them."
    )
    return fields(full(command))


class RecordPrinter:
    """Prints the records returned by a ``list`` or ``tail`` command.

    The header row is not printed until the first records arrive, so that an early failure produces no output.
    """

    def __init__(self, output: Output, options: Mapping[str, Any], *, fields: Sequence[str], full: bool) -> None:
        """``options`` holds the parsed filter options, and --order if the command has it."""
        if options["extract"] and not fields and not output.json:
            raise click.UsageError("--extract requires --fields with the names of its groups, or --output json")
        output.make_private()
        self._output = output
        self._fields = fields
        self._order = options.get("order", "arrival")
        zone = parse_zone(options["timezone"]) if options["timezone"] else None
        self._view = TimeView.of(clock=options["clock"], order=self._order, zone=zone)
        self._summary = None if full else journal_line
        self._columns = Columns(number_column=0)
        self._missing = list(fields)  # fields not seen in any record so far
        self._flag_hints = {"@unparsed": _UNPARSED_HINT, "@erased": _ERASED_HINT}  # hints not printed yet
        if "@event_time" in fields:
            self._flag_hints["@undated"] = _UNDATED_HINT
        self._has_undated = False
        self._has_decrypted = False
        self.is_empty = True

    def query_for(self, query: str | None) -> str | None:
        """Return the query to send to the node.

        Displaying event times requires knowing which fields contain them, and the node reports this only in response to
        a query. If event times are needed but the user specified no query, return the match-all query ``*``.
        """
        needs_time_fields = "@event_time" in self._fields or "@undated" in self._fields
        return query or ("*" if needs_time_fields else None)

    def print(self, records: Sequence[Record], explanation: Explanation | None) -> None:
        """Print the next batch of records."""
        output = self._output
        if self.is_empty:
            self._print_csv_head()
        if self._order == "event" and not self._has_decrypted and any(record.decrypted for record in records):
            self._has_decrypted = True
            output.note("encrypted records are sorted by arrival time, because the nodes cannot read their event time")
        view = self._view
        time_fields = explanation.event_time_fields if explanation else ()
        if self._fields:
            self._print_fields(records, time_fields)
        elif output.csv:
            output.write("".join([view.csv_line(record, time_fields) for record in records]))
        elif output.json and view.column:
            output.lines(view.json_line(record, time_fields) for record in records)
        else:
            if view.is_event and explanation:
                records = [self._at_event_time(record, explanation) for record in records]
            output.records(records, summary=self._summary, zone=view.zone)
        self.is_empty = False

    def finish(self) -> None:
        """Finish the output after the last record."""
        if self.is_empty:  # an empty CSV result still needs a header row
            self._print_csv_head()
            return
        self._output.flush()
        for name in self._missing:
            self._output.note(
                f"no printed record has a value for {name!r}; run `replicad-cli fields` to list the field names"
            )

    def _at_event_time(self, record: Record, explanation: Explanation) -> Record:
        """Return a copy of the record with its event time as the timestamp.

        A record without an event time keeps its arrival time. The user is notified the first time this happens.
        """
        [event] = _events_of([record], explanation.event_time_fields)
        if not (self._has_undated or explanation.has_undated) and "true" in event.values("@undated"):
            self._has_undated = True
            self._output.note("records without an event time show their arrival time; find them with @undated:true")
        return record._replace(time_ms=event.time_ms("@event_time"))

    def _print_csv_head(self) -> None:
        if self._output.csv:
            self._output.write(csv_head(self._fields) if self._fields else self._view.csv_head)

    def _print_fields(self, records: Sequence[Record], event_time_fields: Sequence[str]) -> None:
        output = self._output
        names = self._fields
        rows = {event.record.offset: self._cells_of(event) for event in _events_of(records, event_time_fields)}
        present = {name for cells in rows.values() for name, values in zip(names, cells, strict=True) if values}
        self._missing = [name for name in self._missing if name not in present]
        if output.json:
            for offset, cells in rows.items():
                output.lines([to_json({"offset": offset, "fields": dict(zip(names, cells, strict=True))})])
        elif output.csv:
            for cells in rows.values():
                output.write(fields_csv(cells))
        elif output.terminal:
            titles = ["OFFSET", *map(escape_text, names)]
            table = [[str(offset), *map(_on_terminal, cells)] for offset, cells in rows.items()]
            head, *lines = self._columns.lines([titles, *table])
            output.lines([output.style(head, bold=True), *lines] if self.is_empty else lines)
        else:
            output.lines("\t".join(map(_in_pipe, cells)) for cells in rows.values())

    def _cells_of(self, event: Event) -> _Cells:
        """Return the values of the selected fields.

        A notice is printed for the first record that cannot be parsed, and for the first that has no event time.
        """
        for flag in list(self._flag_hints):
            if flag not in self._fields and "true" in event.values(flag):
                self._output.note(self._flag_hints.pop(flag))
        return list(event.cells(self._fields, self._view.zone))


def _on_terminal(values: Sequence[str]) -> str:
    return ", ".join(map(value_on_terminal, values)) or value_on_terminal(None)


def _in_pipe(values: Sequence[str]) -> str:
    if len(values) > 1:
        return ",".join(value_in_pipe(value).replace(",", COMMA) for value in values)
    return value_in_pipe(values[0] if values else None)


def _events_of(records: Sequence[Record], event_time_fields: Sequence[str] = ()) -> Iterator[Event]:
    """Wrap each record in an :class:`Event`, which exposes its fields as queries see them."""
    from replicad.query.event import Event, time_fields_with  # noqa: PLC0415 - would slow down startup

    time_fields = time_fields_with(event_time_fields)
    return (Event(record, time_fields) for record in records)


def journal_line(record: Record) -> str:
    """Format a systemd journal entry like journalctl, minus the timestamp. Return "" for other records."""
    if b'"__REALTIME_TIMESTAMP"' not in record.payload:
        return ""
    [event] = _events_of([record])
    cells = list(map(event.values, _JOURNAL_FIELDS))
    if any(len(values) > 1 for values in cells):  # journalctl encodes binary values as byte arrays
        return ""
    timestamp, message, host, identifier, command, pid = map("".join, cells)
    if not (timestamp and message):
        return ""
    program = identifier or command or "unknown"
    process = f"{program}[{pid}]" if pid else program
    return escape_text(shortened(f"{host} {process}: {message}".lstrip()))
