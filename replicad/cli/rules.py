"""The ``replicad-cli rules`` commands."""

from __future__ import annotations

import asyncio
import math
import os
import sys
import time
from datetime import datetime
from importlib.resources import files
from pathlib import Path

import click
import yaml

from replicad.cli.connect import DEFAULT_TIMEOUT, make_client, run_until_signal, run_with_client
from replicad.cli.errors import Failure, expected_failure, unexpected_failure
from replicad.cli.options import (
    CommandGroup,
    FilePath,
    Session,
    common_options,
    epilog,
    output_option,
    period,
    timeout_option,
    timestamp,
)
from replicad.cli.output import Output
from replicad.client import AsyncClient
from replicad.client.alert_log import CONSUMER, AlertLog, alert_log_of
from replicad.client.alerts import sentence_of
from replicad.errors import BadRequest, ExitCode, Forbidden, ReplicadError
from replicad.files import is_dir
from replicad.log.record import HISTORY_HEADER
from replicad.net import heartbeat
from replicad.query.hints import HintCode
from replicad.rules.evaluation import IS_HISTORY, filters_of
from replicad.rules.file import Rule, load_rules
from replicad.rules.notify import fault_of
from replicad.rules.runner import run_pass, try_rule
from replicad.text.human import count_text, escape_text
from replicad.text.json_text import time_text

SHOWN_ALERTS = 5  # per rule, in a test
#: The hints that suggest a mistake in a rule.
_HINTS = (
    HintCode.UNKNOWN_FIELD,
    HintCode.WRONG_TYPE,
    HintCode.QUOTED_VALUE,
    HintCode.FIELD_IN_ENVELOPE,
    HintCode.EMPTY_STREAM,
)

_file_argument = click.argument("path", metavar="FILE", type=FilePath())
_timeout_option = timeout_option(DEFAULT_TIMEOUT, "How long to wait for each response.")


@click.group(
    "rules",
    cls=CommandGroup,
    epilog=epilog(
        """\
Examples:
  # Print the starter rules
  replicad-cli rules starter"""
    ),
)
def command() -> None:
    """Test and run the rules that raise alerts."""


@command.command(
    "starter",
    epilog=epilog(
        """\
Examples:
  # Start a rules file
  replicad-cli rules starter >rules.yaml"""
    ),
)
@output_option
@click.pass_obj
def starter(session: Session) -> None:
    """Print a rules file for SSH, sudo, accounts, CloudTrail, Kubernetes and replicad."""
    text = files("replicad.rules").joinpath("starter.yaml").read_text()
    Output(session).show(text.rstrip(), yaml.safe_load(text))


@command.command(
    "convert",
    epilog=epilog(
        """\
Examples:
  # Convert a directory of Sigma rules for CloudTrail
  replicad-cli rules convert --stream cloudtrail sigma/aws >aws.yaml"""
    ),
)
@click.argument("paths", metavar="PATH...", nargs=-1, required=True, type=click.Path(readable=False, path_type=Path))
@click.option("--stream", default="", metavar="NAME", help="The stream of the rules' log source.  [default: all]")
@output_option
@click.pass_obj
def convert(session: Session, *, paths: tuple[Path, ...], stream: str) -> None:
    """Print a rules file for Sigma rules, which requires the `sigma` extra.

    A file that cannot be translated faithfully is named and left out, and the exit code is then 3.
    """
    from replicad.rules.conversion import NotConvertible, converted  # noqa: PLC0415 - optional

    output = Output(session)
    rules: dict[str, object] = {}
    left_out = 0
    for path in paths:
        for file in sorted([*path.rglob("*.yml"), *path.rglob("*.yaml")]) if is_dir(path) else [path]:
            try:
                rules |= converted(file, stream=stream, taken=rules)
            except NotConvertible as exc:
                output.warn(f"left out {file}: {exc}")
                left_out += 1
    if rules:
        output.show(yaml.safe_dump({"rules": rules}, sort_keys=False, width=math.inf).rstrip(), {"rules": rules})
    if left_out or not rules:
        summary = f"converted {count_text(len(rules), 'rule')}, and left out {count_text(left_out, 'file')}"
        raise Failure(summary, exit_code=ExitCode.CONFIG, remedy="check the paths, or write those rules by hand")


@command.command(
    "test",
    epilog=epilog(
        "JSON fields: rule, matches, alerts, examples (record, kind, values).",
        """\
Examples:
  # Show what would have fired in the last 30 days
  replicad-cli rules starter >rules.yaml
  replicad-cli rules test rules.yaml --since 30d""",
    ),
)
@_file_argument
@click.option("--since", type=timestamp, default="1d", metavar="TIME", show_default=True, help="By arrival time.")
@click.option("--rule", "names", multiple=True, metavar="NAME", help="Test only this rule; can be repeated.")
@click.option("--check", is_flag=True, help="Only check the file and the notification URLs, without a cluster.")
@_timeout_option
@common_options
@click.pass_obj
def test(
    session: Session, *, path: Path, since: datetime, names: tuple[str, ...], check: bool, timeout_s: float
) -> None:
    """Show which alerts past records would raise, without storing or sending anything."""
    output = Output(session)
    file = load_rules(Path(path))
    if unknown := sorted(set(names) - {rule.name for rule in file.rules}):
        raise click.UsageError(f"{path} has no rule {unknown[0]!r}")
    faults = [
        f"{variable}: {fault}"
        for variable in file.destinations
        if (fault := fault_of(variable, os.environ, checks_url=True))
    ]
    if check:
        if faults:
            raise Failure("; ".join(faults), exit_code=ExitCode.CONFIG)
        output.show(f"{path}: {count_text(len(file.rules), 'valid rule')}", {"rules": len(file.rules)})
        return
    for fault in faults:
        output.note(fault)

    async def try_rules(client: AsyncClient) -> list[str]:
        log = await alert_log_of(client)
        failures = []
        for rule in file.rules:
            try:
                if rule.name in names or not names:
                    await _show_trial(rule, client, log, output, since=since)
            except (BadRequest, Forbidden) as exc:
                failures.append(f"rule {rule.name}: {exc.message}")
        return failures

    if failures := run_with_client(session, try_rules, timeout_s=timeout_s):
        raise Failure("; ".join(failures), exit_code=ExitCode.CONFIG)


async def _show_trial(rule: Rule, client: AsyncClient, log: AlertLog, output: Output, *, since: datetime) -> None:
    counts = await client.count(since=since, **filters_of(rule))
    alerts = await try_rule(client, log, rule, since=since)
    lines = [f"{rule.name}: {count_text(len(alerts), 'alert')} from {count_text(counts.total, 'matching record')}"]
    examples = []
    for alert in [await log.with_values(alert) for alert in alerts[-SHOWN_ALERTS:]]:
        place = "" if alert.record is None else f"{time_text(alert.until_ms)}, offset {alert.record}: "
        lines.append(f"  {place}{sentence_of(alert, escape_text)}")
        examples.append({"record": alert.record, "kind": alert.kind, "values": dict(alert.values)})
    fields = {"rule": rule.name, "matches": counts.total, "alerts": len(alerts), "examples": examples}
    output.show("\n".join(lines), fields)
    output.flush()
    notes = [hint.text for hint in counts.explanation.hints if hint.code in _HINTS and HISTORY_HEADER not in hint.text]
    if counts.total:
        recent = await client.fields(since=since, **filters_of(rule))
        known = {field.name for field in recent.fields}
        used = [name for name in (*rule.by, *rule.show, rule.sum) if name and not name.startswith("@")]
        notes += [f"no recent match has the field {name!r}" for name in used if name not in known]
    elif imported := (await client.count(since=since, **filters_of(rule, IS_HISTORY))).total:
        notes = [f"{count_text(imported, 'record')} from one-time imports match, but these never raise alerts"]
    for note in notes[:2]:
        output.warn(f"{rule.name}: {note}")


async def _send_heartbeat() -> None:
    if os.environ.get(heartbeat.URL_VARIABLE):
        # As under systemd, a process of its own limits the time and reports errors.
        process = await asyncio.create_subprocess_exec(sys.executable, "-P", "-m", heartbeat.__name__)
        await process.wait()


@command.command(
    "run",
    epilog=epilog(
        "JSON fields: key, rule, kind, severity, record.",
        """\
Examples:
  # Evaluate the records that are new since the last pass
  replicad-cli rules starter >rules.yaml
  replicad-cli rules run rules.yaml""",
    ),
)
@_file_argument
@click.option(
    "--from",
    "first_place",
    default="end",
    metavar="start|end|OFFSET|TIME",
    show_default=True,
    help="Where the very first pass starts.",
)
@click.option(
    "--every",
    "every_s",
    type=period,
    metavar="PERIOD",
    help="Keep making passes, and request REPLICAD_HEARTBEAT_URL after each successful one.",
)
@_timeout_option
@common_options
@click.pass_obj
def run(session: Session, *, path: Path, first_place: str, every_s: float | None, timeout_s: float) -> None:
    """Evaluate the new records once, then record and send the alerts.

    Repeat this every minute, as replicad-rules.timer does. It requires the `reader` and `writer` roles, and fails if a
    rule or a destination does, after it has dealt with the others. REPLICAD_HTTP adds links to notifications.
    """
    output = Output(session)

    async def make_pass(client: AsyncClient) -> None:
        file = load_rules(Path(path), tolerates_invalid=True)
        result = await run_pass(client, file, os.environ, first_place=first_place)
        if result.is_first and first_place == "end":
            output.note("this was the first pass; the next one evaluates the records that arrive from now on")
        elif not result.is_first and first_place != "end" and not every_s:
            output.warn(f"--from has no effect after the first pass; use `replicad-cli consumers reset {CONSUMER}`")
        for alert in result.alerts:  # without values, because the output may be posted to the log and match again
            fields = {name: getattr(alert, name) for name in ("key", "rule", "kind", "severity", "record")}
            output.show(f"raised {alert.severity} alert {alert.key}", fields)
        output.flush()
        problems = [f"rule {name}: {reason}" for name, reason in result.failures.items()]
        problems += [f"cannot notify {variable}: {reason}" for variable, reason in result.undelivered.items()]
        if problems:
            raise Failure(
                escape_text("; ".join(problems)),
                exit_code=ExitCode.CONFIG if file.invalid else ExitCode.TRY_AGAIN,
                remedy="fix the cause; the next pass catches up",
                facts={"rules": result.failures, "destinations": result.undelivered},
            )

    async def keep_making_passes(interval_s: float) -> None:
        load_rules(Path(path), tolerates_invalid=True)
        async with make_client(session, timeout_s=timeout_s) as client:
            while True:
                next_at = time.monotonic() + interval_s
                try:
                    await make_pass(client)
                except (Failure, ReplicadError, OSError) as exc:
                    output.warn(f"the pass failed: {(expected_failure(exc) or unexpected_failure(exc)).message}")
                else:
                    await _send_heartbeat()
                await asyncio.sleep(next_at - time.monotonic())

    if every_s:
        run_until_signal(keep_making_passes(every_s))
    else:
        run_with_client(session, make_pass, timeout_s=timeout_s)
