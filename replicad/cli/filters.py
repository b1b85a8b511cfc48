"""The query argument and filter options shared by read commands, and the printing of search hints."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import click

from replicad.cli.errors import service_failure
from replicad.cli.options import header_option, stream_filter, timestamp, timezone_option
from replicad.cli.output import Output
from replicad.cli.tables import width_of
from replicad.errors import BadRequest, ErrorVariant
from replicad.log.streams import STREAM_VARIABLE, streams_text
from replicad.query.hints import Hint, HintCode

if TYPE_CHECKING:  # the client imports gRPC, which is slow
    from replicad.client import Explanation

QUERY_HELP = """\
QUERY uses a subset of Lucene syntax. Enclose it in single quotes.
  anna  "order 4711"  ann*      words in the payload, case-insensitive
  user.name:anna  uri:/api/*    the entire value of a field, case-insensitive
  user:="Anna"  cmd:/^rm -r/    an exact value; a regular expression
  code:>=400  ip:10.0.0.0/8     a numeric range; a network
  a b  a OR b  NOT a  (a)       both; either; not; a group
  verb:(get OR list)  user:*    one of several values; any value"""

#: Matches a negated field, phrase or group, none of which can be mistaken for an option.
_NEGATION = re.compile(r'-(?:["(]|[^-\s][^\s:]*:)')
_FIELD_AND_VALUE = re.compile(r"(?:^|\s)[A-Za-z_@][\w.]*[:=](?!//|:)\S")


class QueryCommand(click.Command):
    """A command that takes a query; see :func:`filter_options`.

    The query may start with a dash, and the position of a syntax error is marked with a caret.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options = [option for option in self.params if isinstance(option, click.Option)]
        take_a_value = {name for option in options if not option.is_flag for name in option.opts}
        # Prefix -name:x with a space so that click does not parse it as -n. _joined_query strips the space.
        marked = [
            f" {argument}" if _NEGATION.match(argument) and before not in take_a_value else argument
            for before, argument in pairwise(["", *args])
        ]
        return super().parse_args(ctx, marked)

    def invoke(self, ctx: click.Context) -> Any:
        try:
            if rule := ctx.params.pop("rule", None):
                from replicad.cli.saved_queries import apply_rule  # noqa: PLC0415 - slow to import

                apply_rule(rule, ctx.obj, ctx.params)
            return super().invoke(ctx)
        except BadRequest as error:
            query = ctx.params["query"]
            if error.variant != ErrorVariant.INVALID_QUERY or not query:
                raise
            failure = service_failure(error)
            failure.excerpt = caret_lines(query, error.offset or 0, columns=shutil.get_terminal_size().columns)
            failure.facts["query"] = query
            raise failure from error


def caret_lines(query: str, position: int, *, columns: int) -> str:
    """Render the query with a caret under index ``position``, truncating long queries so that they do not wrap."""
    text = _on_one_line(query)
    room = max(20, columns - len("  ......"))
    before = text[:position][-room:]
    after = text[position:][:room]
    while width_of(before + after) > room:
        if len(before) > len(after):
            before = before[1:]
        else:
            after = after[:-1]
    start = f"  ...{before}" if len(before) < position else f"  {before}"
    end = f"{after}..." if position + len(after) < len(text) else after
    return f"{start}{end}\n{' ' * width_of(start)}^"


def _on_one_line(query: str) -> str:
    """Replace unprintable characters in a query with spaces.

    Escape sequences are not used because they would misalign the error caret and could be mistaken for query syntax.
    """
    return "".join(character if character.isprintable() else " " for character in query)


def _joined_query(_ctx: click.Context, _parameter: click.Parameter, arguments: tuple[str, ...]) -> str | None:
    """Join the arguments into one query, or return None if there are none. Raises click.UsageError."""
    parts = [argument.removeprefix(" ") for argument in arguments]
    for part in parts:
        if not part.strip():  # an empty query would match every record
            raise click.UsageError("the query is empty; check for an unset shell variable, or omit the query")
        # The shell has stripped the quotes, so we cannot tell whether the user meant a phrase or a group.
        if len(parts) > 1 and len(part.split()) > 1:
            raise click.UsageError(
                f"the query is ambiguous, because it spans several arguments and {part!r} contains a space; enclose "
                "the whole query in single quotes and any phrases in double quotes"
            )
    return " ".join(parts) or None


rule_option = click.option("--rule", metavar="NAME", help="Only records that match the query of this alerting rule.")


def level_option(levels: Sequence[str]) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return the --level option of a read that ends."""
    text = (
        "Consistency level. confirmed includes all that a majority has acknowledged; committed needs no master, but may"
        " be stale; linearizable also waits for posts with a lower write concern"
    )
    if "local" in levels:
        text += "; local returns everything on the node, including records that can still be lost"
    return click.option("--level", type=click.Choice(levels), default=levels[0], show_default=True, help=f"{text}.")


def filter_options(
    command: Callable[..., None], *, include_system: bool = False, include_undecided: bool | None = False
) -> Callable[..., None]:
    """Add the query argument and the filter options to a :class:`QueryCommand`.

    The parameter names match the client library's keyword arguments. The other arguments are defaults, where None omits
    the option.
    """
    if include_undecided is not None:
        command = click.option(
            "--include-undecided/--no-include-undecided",
            default=include_undecided,
            help="Include records that may match, but whose event is too large to evaluate. JSON output marks them as "
            f"undecided.  [default: {'yes' if include_undecided else 'no, only count them'}]",
        )(command)
    options = (
        click.argument("query", nargs=-1, metavar="[QUERY]", callback=_joined_query),
        click.option(
            "--stream",
            multiple=True,
            metavar="NAME",
            callback=stream_filter,
            help="Only records in this stream, or in all streams matching NAME.*; can be repeated.  [default: "
            f"{STREAM_VARIABLE}, else all streams that the token can read]",
        ),
        click.option(
            "--id",
            metavar="ID",
            help="Only the record with this ID or, if there is none, records that a source stored as ID~...",
        ),
        click.option("--author", metavar="NAME", help="Only records posted by this principal."),
        header_option("Only records with this header; can be repeated."),
        click.option(
            "--text",
            multiple=True,
            metavar="TEXT",
            help="Only records whose payload contains this text as whole words, ignoring case; can be repeated.",
        ),
        click.option(
            "--since",
            type=timestamp,
            metavar="TIME",
            help="Only records at or after this time: ISO 8601, today, yesterday, an age such as 2h or 1mo, or Unix "
            "time.",
        ),
        click.option("--until", type=timestamp, metavar="TIME", help="Only records before this time."),
        timezone_option("QUERY, --since, --until and the times of results"),
        click.option(
            "--clock",
            type=click.Choice(("arrival", "event")),
            default="arrival",
            show_default=True,
            help="Which timestamp to use. arrival is when the master received the record; event is when the event "
            "occurred, according to the record's fields.",
        ),
        click.option(
            "--extract",
            metavar="REGEX",
            help="Apply this regular expression to the text of each matching record. Its named groups, such as "
            "(?P<client>[0-9.]+), become fields for grouping and output.",
        ),
        click.option(
            "--include-system/--no-include-system",
            default=include_system,
            help="Include replicad's internal records. They are always included if you filter on a replicad: ID or "
            f"header, or on a node: author.  [default: {'yes' if include_system else 'no'}]",
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


class HintPrinter:
    """Prints the hints for one query to standard error, without duplicates."""

    def __init__(self, output: Output, filters: Mapping[str, Any]) -> None:
        """``filters`` holds the parsed values of :func:`filter_options`."""
        self._output = output
        self._filters = filters
        self._printed: set[Hint] = set()
        self.explanation: Explanation | None = None  # the most recently received

    def keep(self, explanation: Explanation) -> None:
        """Save the node's explanation of the query, so that the search hints in it can be printed later."""
        self.explanation = explanation

    def show(self, explanation: Explanation | None) -> None:
        """Store the explanation and immediately print any new hints."""
        self.explanation = explanation
        self._print()

    def _print(self, *, except_if_printed: str = "") -> None:
        skipped_codes = {hint.code for hint in self._printed} & {except_if_printed}
        for hint in self._hints_of(self.explanation) if self.explanation else ():
            if hint not in self._printed and hint.code not in skipped_codes:
                self._printed.add(hint)
                self._output.search_hint(hint)

    def _hints_of(self, explanation: Explanation) -> Iterator[Hint]:
        """Yield the search hints for a query.

        If the token or REPLICAD_STREAM implicitly limits the results to certain streams, the first hint says so.
        """
        if explanation.streams and not self._filters["stream"]:
            cause = STREAM_VARIABLE if STREAM_VARIABLE in os.environ else "the token"
            text = f"{cause} limits the results to {streams_text(explanation.streams)}"
            yield HintCode.STREAM_LIMIT.hint(text, streams=",".join(explanation.streams))
        yield from explanation.hints

    def before_results(self) -> None:
        """Print the pending search hints now if output is piped, because the pipe may close before the results end.

        On a terminal, hints are printed after the results instead.
        """
        if not self._output.terminal:
            self._print(except_if_printed=HintCode.UNDECIDED)  # its number grows with every page

    @contextmanager
    def around_results(self, explanation: Explanation, *, is_empty: bool) -> Iterator[None]:
        """Return a context manager that prints search hints before the results if piped, or after them otherwise."""
        self.keep(explanation)
        if not is_empty:
            self.before_results()
        yield
        self.finish(is_empty=is_empty)

    def finish(self, *, is_empty: bool) -> None:
        """Print the remaining hints after the results."""
        self._output.flush()
        if is_empty and self.explanation:
            query = _on_one_line(self.explanation.query)
            self._output.note(f"no records match: {query}" if query else "no records match")
            for text in filter(_FIELD_AND_VALUE.search, self._filters["text"]):
                self._output.note(
                    f"--text searches for the words in {text!r}; to match a field, pass field:value as the QUERY"
                )
        self.show(self.explanation)
