"""Shared command-line options and value parsers. This module must remain fast to import."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import SplitResult, urlsplit

import click

from replicad.address import DEFAULT_ADDRESS
from replicad.files import DEFAULT_CONFIG, is_dir, our_user, unwritable
from replicad.log.limits import MAX_INT64, MAX_PAYLOAD_BYTES
from replicad.log.streams import STREAM_VARIABLE, Streams, stream_fault, stream_in_environment
from replicad.text.units import DAY_S, parse_duration, parse_filter_time, parse_period, parse_size
from replicad.text.zones import parse_zone

_ZONE = "replicad.zone"  # a key in the context
FORMATS = ("text", "json")
# These options may be repeated, and the last value wins, so that users can override a value preset in a shell alias.
_OVERRIDABLE = ("output", "timeout_s", "ca", "certificate", "key")

_Function = TypeVar("_Function", bound=Callable[..., Any])


class FilePath(click.Path):
    """A click parameter type for a file path or, if ``directory`` is true, a directory that need not exist yet.

    Empty paths are rejected because they usually come from an unset variable, and pathlib would treat them as the
    current directory. A file path with a trailing slash, such as ``backups/``, is rejected unless that directory
    exists. Otherwise, pathlib would strip the slash and the path would refer to a file named ``backups``.
    """

    def __init__(self, *, directory: bool = False) -> None:
        super().__init__(path_type=Path, readable=False)  # the code that reads the file reports errors
        self._may_be_new = directory

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        text = str(value)
        if not text:
            self.fail("the path is empty; check for an unset shell variable", param, ctx)
        if text.endswith(os.sep) and not self._may_be_new and not os.path.isdir(text):  # noqa: PTH112 - raw string
            self.fail(f"the directory {text} does not exist; create it, or omit the trailing {os.sep}", param, ctx)
        return super().convert(value, param, ctx)


class OutputPath(FilePath):
    """A file that the command writes after a slow or irreversible step, so its directory is checked in advance."""

    def __init__(self, *, accepts_directory: bool = False) -> None:
        super().__init__()
        self.dir_okay = accepts_directory

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = super().convert(value, param, ctx)
        if os.path.lexists(path):
            return path
        directory = path.absolute().parent
        try:
            if not is_dir(directory):
                self.fail(
                    f"{path}: the directory {directory} does not exist; create it, or correct the path", param, ctx
                )
        except OSError as exc:
            self.fail(unwritable(path, exc, remedy="choose another directory"), param, ctx)
        if not os.access(directory, os.W_OK):
            self.fail(f"{path}: user {our_user()} cannot write to {directory}; choose another directory", param, ctx)
        return path


@dataclass(slots=True)
class Session:
    """Values of the global command-line options.

    These options can appear before or after the command name, so their values are collected in this object rather than
    passed as arguments to the command function.
    """

    addresses: list[str] = field(default_factory=list)  # if empty, use REPLICAD_ADDRESS or the default
    json: bool = False
    csv: bool = False  # supported only by commands that read records
    evidence: bool = False  # supported only by `list`
    ca: str | None = None  # if None, use the environment
    certificate: str | None = None
    key: str | None = None
    stream: str = ""  # set only by commands that accept --stream, so REPLICAD_STREAM does not affect the others


def _add_addresses(ctx: click.Context, _: click.Parameter, values: tuple[str, ...]) -> None:
    ctx.ensure_object(Session).addresses.extend(values)


def _set_output(ctx: click.Context, _: click.Parameter, value: str | None) -> None:
    if value is not None:
        session = ctx.ensure_object(Session)
        session.json = value == "json"
        session.csv = value == "csv"
        session.evidence = value == "evidence"


def output_option(function: _Function, formats: Sequence[str] = FORMATS) -> _Function:
    """Add --output."""
    return click.option(
        "--output",
        type=click.Choice(formats),
        callback=_set_output,
        expose_value=False,
        is_eager=True,
        help="Output format; json prints one object per line.  [default: text]",
    )(function)


def config_option(help_text: str) -> Callable[[_Function], _Function]:
    """Add the --config option to a command that operates on a node's files. Its value is passed as ``config_file``."""
    return click.option(
        "--config",
        "config_file",
        type=FilePath(),
        default=DEFAULT_CONFIG,
        show_default=True,
        metavar="FILE",
        help=help_text,
    )


def _set_file(ctx: click.Context, parameter: click.Parameter, value: str | None) -> None:
    """Store the value of --ca, --certificate or --key in the corresponding :class:`Session` attribute."""
    if value is not None:
        setattr(ctx.ensure_object(Session), str(parameter.name), value)


def common_options(
    function: _Function,
    *,
    address_help: str = f"REPLICAD_ADDRESS, else the nodes in {DEFAULT_CONFIG}, else {DEFAULT_ADDRESS}",
    ca_help: str = "the local node's CA, else no TLS",
    formats: Sequence[str] = FORMATS,
) -> _Function:
    """Add the options shared by all commands that connect to nodes.

    Two arguments customize the help text: ``address_help`` describes the default for --address, and ``ca_help``
    describes the default for --ca when REPLICAD_CA is unset.
    """
    function = output_option(function, formats)
    for name, help_text in (
        ("key", "Private key for the client certificate.  [default: REPLICAD_KEY]"),
        ("certificate", "Client certificate, for a node's mutual_address.  [default: REPLICAD_CERTIFICATE]"),
        ("ca", f"CA bundle for verifying nodes; enables TLS.  [default: REPLICAD_CA, else {ca_help}]"),
    ):
        function = click.option(
            f"--{name}",
            type=click.Path(readable=False),
            metavar="FILE",
            callback=_set_file,
            expose_value=False,
            help=help_text,
        )(function)
    return click.option(
        "--address",
        multiple=True,
        metavar="HOST:PORT",
        callback=_add_addresses,
        expose_value=False,
        help=f"Address of a node; can be repeated.  [default: {address_help}]",
    )(function)


def wants_json(arguments: Sequence[str]) -> bool:
    """Detect --output json without a full parse, so that usage errors can also be reported as JSON."""
    value = ""
    for position, argument in enumerate(arguments):
        if argument == "--":
            break
        if argument == "--output" and position + 1 < len(arguments):
            value = arguments[position + 1]
        elif argument.startswith("--output="):
            value = argument.removeprefix("--output=")
    return value == "json"


def epilog(*paragraphs: str) -> str:
    """Join paragraphs into a help epilog that click will not rewrap."""
    # Click does not wrap a paragraph that starts with "\b". An empty line would end it, so pad those with a space.
    return "\n\n".join("\b\n" + paragraph.replace("\n\n", "\n \n") for paragraph in paragraphs)


class StrictGroup(click.Group):
    """A command group that rejects a repeated single-value option instead of silently using the last value."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name, command, arguments = super().resolve_command(ctx, args)
        if command is not None and not ctx.resilient_parsing:  # resilient_parsing means shell completion
            # This trial parse skips callbacks and leaves syntax errors to the real parse.
            settings = {**command.context_settings, "resilient_parsing": True}
            trial = click.Context(command, parent=ctx, info_name=name, **settings)
            _, _, parameters = command.make_parser(trial).parse_args(list(arguments))
            for parameter, times in Counter(parameters).items():
                if times > 1 and not _may_repeat(parameter):
                    raise click.UsageError(
                        f"{parameter.opts[-1]} was specified {times} times; specify it only once", trial
                    )
        return name, command, arguments


def _may_repeat(parameter: click.Parameter) -> bool:
    if parameter.name in _OVERRIDABLE or not isinstance(parameter, click.Option):
        return True
    return parameter.multiple or parameter.is_flag


class CommandGroup(StrictGroup):
    """A command group whose help shows each command's summary in full instead of truncating it as click does."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        rows = [(name, self.commands[name].get_short_help_str(limit=1000)) for name in self.list_commands(ctx)]
        with formatter.section("Commands"):
            formatter.write_dl(rows)


def duration(text: str) -> float:
    """Parse a duration between 1 ms and 24 h into seconds. See :func:`replicad.text.units.parse_duration`."""
    try:
        seconds = parse_duration(text)
    except ValueError as exc:
        raise click.BadParameter(f"{text!r} is not a valid duration; {exc}") from exc
    if not 0.001 <= seconds <= DAY_S:
        raise click.BadParameter(f"{text!r} must be between 1ms and 24h")
    return seconds


def period(text: str) -> float:
    """Parse a period into seconds. See :func:`replicad.text.units.parse_period`."""
    try:
        return parse_period(text)
    except ValueError as exc:
        raise click.BadParameter(f"{text!r} is not a valid period; {exc}") from exc


def size(text: str) -> int:
    """Parse a size into bytes, up to the maximum payload size. See :func:`replicad.text.units.parse_size`."""
    try:
        size_bytes = parse_size(text)
    except ValueError as exc:
        raise click.BadParameter(f"{text!r} is not a valid size; {exc}") from exc
    if not 1 <= size_bytes <= MAX_PAYLOAD_BYTES:
        raise click.BadParameter(f"{text!r} must be between 1B and 64MiB")
    return size_bytes


def offset(text: str, what: str = "an offset") -> int:
    """Parse a record offset. ``what`` describes the expected value in the error message."""
    # Check the length first, because int() raises ValueError for very long strings.
    if not (text.isascii() and text.isdigit() and len(text) <= len(str(MAX_INT64)) and int(text) <= MAX_INT64):
        raise click.BadParameter(f"{text!r} is not {what}; use a number from 0 to {MAX_INT64}")
    return int(text)


def count(text: str) -> int:
    """Parse a non-negative count, such as a number of records or days."""
    return offset(text, "a count")


def timezone_option(applies_to: str) -> Callable[[_Function], _Function]:
    """Add --timezone to a command that reads."""
    return click.option(
        "--timezone",
        metavar="ZONE",
        is_eager=True,
        callback=_use_timezone,
        help=f"Time zone, such as America/New_York, for {applies_to}.  [default: UTC]",
    )


def _use_timezone(ctx: click.Context, _parameter: click.Parameter, text: str | None) -> str | None:
    """Make :func:`timestamp` use this zone. The option must be eager, so that it is parsed before any timestamp."""
    if text is not None:
        try:
            ctx.meta[_ZONE] = parse_zone(text)
        except ValueError as exc:
            raise click.BadParameter(str(exc)) from exc
    return text


def timestamp(text: str) -> datetime:
    """Parse a timestamp in the command's --timezone, if any. See :func:`replicad.text.units.parse_filter_time`."""
    context = click.get_current_context(silent=True)
    zone = context.meta.get(_ZONE, UTC) if context else UTC
    try:
        return parse_filter_time(text, now=datetime.now(UTC), zone=zone)
    except ValueError as exc:
        raise click.BadParameter(f"{text!r} is not a valid time; {exc}") from exc


def gateway_url(text: str) -> SplitResult:
    """Parse the base URL of a gateway."""
    with suppress(ValueError):
        url = urlsplit(text)
        if url.scheme in ("http", "https") and url.hostname and url.port != 0 and "@" not in url.netloc:
            return url
    raise click.BadParameter("specify a URL without credentials, such as https://log.example.org:8443")


def write_concern(text: str) -> str:
    """Validate only the syntax of a write concern. The master later checks that there are enough nodes to meet it."""
    if not re.fullmatch("majority|all|0*[1-9][0-9]{0,3}", text):
        raise click.BadParameter(f"{text!r} is not a valid write concern; use a number (1 or more), majority or all")
    return text


def _complete_write_concern(_ctx: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
    return [value for value in ("1", "majority", "all") if value.startswith(prefix)]


def write_concern_option(default: str | None, help_text: str) -> Callable[[_Function], _Function]:
    """Add --write-concern."""
    return click.option(
        "-w",
        "--write-concern",
        type=write_concern,
        metavar="N|majority|all",
        default=default,
        show_default=True,
        help=help_text,
        shell_complete=_complete_write_concern,
    )


def _headers(_ctx: click.Context, _parameter: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    """Parse KEY=VALUE headers. Raises click.BadParameter for malformed input or duplicate keys."""
    headers: dict[str, str] = {}
    for value in values:
        key, equals, text = value.partition("=")
        if not (key and equals):
            raise click.BadParameter(f"{value!r} is not in KEY=VALUE format")
        try:
            value.encode()
        except UnicodeEncodeError as exc:
            raise click.BadParameter(f"{value!r} is not valid UTF-8") from exc
        if key in headers:
            raise click.BadParameter(f"duplicate key {key!r}; specify each key only once")
        headers[key] = text
    return headers


def header_option(help_text: str) -> Callable[[_Function], _Function]:
    """Add a repeatable --header, passed as the ``headers`` dict."""
    return click.option("--header", "headers", multiple=True, metavar="K=V", callback=_headers, help=help_text)


def _set_stream(ctx: click.Context, _parameter: click.Parameter, names: tuple[str, ...]) -> None:
    """Store --stream, or by default REPLICAD_STREAM, in the :class:`Session`. Raises click.UsageError."""
    if len(names) > 1:
        raise click.BadParameter(
            "this option can be specified only once, because a record belongs to at most one stream"
        )
    if names and (fault := stream_fault(names[0])):
        raise click.BadParameter(fault)
    try:
        ctx.ensure_object(Session).stream = names[0] if names else stream_in_environment(os.environ)
    except ValueError as exc:
        raise click.UsageError(str(exc)) from exc


def stream_option(function: _Function) -> _Function:
    """Add --stream to a command that posts a message or looks up an ID."""
    return click.option(
        "--stream",
        multiple=True,  # otherwise click would silently use the last value
        metavar="NAME",
        callback=_set_stream,
        expose_value=False,
        help=f"The record's stream. Prefixes the ID with NAME: if needed.  [default: {STREAM_VARIABLE}, else none]",
    )(function)


def stream_filter(ctx: click.Context, parameter: click.Parameter, patterns: tuple[str, ...]) -> tuple[str, ...] | None:
    """Parse the --stream patterns for a command that reads records.

    If the option was omitted, store the default from REPLICAD_STREAM in the :class:`Session` and return None.
    """
    if not patterns:
        _set_stream(ctx, parameter, ())
        return None
    try:
        return Streams.of(patterns).patterns
    except ValueError as exc:
        raise click.BadParameter(str(exc)) from exc


def line_default_options(function: _Function) -> _Function:
    """Add --timezone, --year and --program; see :class:`replicad.query.line_defaults.LineDefaults`."""
    options = (
        click.option(
            "--timezone",
            metavar="ZONE",
            help="Time zone of timestamps that have none, such as America/New_York or -05:00.  [default: UTC]",
        ),
        click.option(
            "--year",
            metavar="YEAR",
            help="Year of the first timestamp, if timestamps have none.  [default: the latest possible year]",
        ),
        click.option("--program", metavar="NAME", help="Program that wrote lines without a syslog tag, such as sshd."),
    )
    for option in reversed(options):
        function = option(function)
    return function


def key_file_option(help_text: str) -> Callable[[_Function], _Function]:
    """Add the --fernet-key-file option.

    There is no option for the key itself, because command-line arguments are visible to all users through `ps`.
    """
    return click.option("--fernet-key-file", "key_file", type=FilePath(), metavar="FILE", help=help_text)


def timeout_option(default: str | None, help_text: str) -> Callable[[_Function], _Function]:
    """Add --timeout, passed as ``timeout_s`` in seconds."""
    return click.option(
        "--timeout",
        "timeout_s",
        type=duration,
        default=default,
        show_default=True,
        metavar="DURATION",
        help=help_text,
    )


def wants_color() -> bool:
    """Return whether terminal output should be colored (see https://no-color.org)."""
    return not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


all_signatures_option = click.option(
    "--all-signatures",
    is_flag=True,
    help="Check every batch signature instead of a sample, which is much slower if events were posted singly. Changed "
    "records are detected either way.",
)


drill_option = click.option(
    "--drill",
    is_flag=True,
    help="Rehearse: restore into a scratch directory in TMPDIR (default: /var/tmp), verify the result and delete it.",
)
node_keys_option = click.option(
    "--node-key",
    "node_keys",
    multiple=True,
    metavar="PUBLIC_KEY",
    help="A current or former key that may have signed batches, if there is no config. Can be repeated.",
)
