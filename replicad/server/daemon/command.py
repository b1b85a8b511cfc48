"""The ``replicad`` command: options, startup errors and exit codes."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import click

from replicad import __version__
from replicad.config.tuning import Tuning
from replicad.errors import ConfigError, ExitCode, ReplicadError
from replicad.files import DEFAULT_CONFIG
from replicad.net import event_loop
from replicad.process import journal, streams
from replicad.process.command import invoke
from replicad.process.hangup import EarlySighup
from replicad.process.logger import get_logger, set_up_logging
from replicad.process.systemd import Notifier
from replicad.server.daemon import startup, unit_check
from replicad.server.daemon.run import run_node
from replicad.server.node import missing_keys
from replicad.server.services.retention.preview import preview_text
from replicad.server.transport.listeners import find_loopback_ports
from replicad.storage.lock import as_owner_of

_log = get_logger("replicad")


class _Process(NamedTuple):
    """State passed to the command in addition to its command-line arguments."""

    hangup: EarlySighup  # records a SIGHUP received before the node could handle it
    tuning: Tuning


def main(argv: Sequence[str] | None = None, *, hangup: EarlySighup | None = None, tuning: Tuning | None = None) -> int:
    """Run the daemon and return an :class:`ExitCode`."""
    hangup = hangup or EarlySighup()
    arguments = list(sys.argv[1:] if argv is None else argv)
    if arguments and re.fullmatch("[a-z][a-z-]*", arguments[0]):  # a subcommand meant for another program
        word = arguments[0]
        is_for_systemd = word in ("start", "stop", "restart", "reload")
        meant = f"systemctl {word} replicad" if is_for_systemd else f"replicad-cli {word}"
        streams.print_error(f"error: replicad is the daemon and has no {word!r} command; try: {meant}")
        return ExitCode.USAGE
    exit_code: int = invoke(command, arguments, obj=_Process(hangup, tuning or Tuning()))
    return exit_code


@click.command("replicad", epilog="To try replicad with a local cluster, see `replicad dev --help`.")
@click.option("--config", "path", default=DEFAULT_CONFIG, show_default=True, metavar="FILE", help="Config file.")
@click.option(
    "--check-config",
    is_flag=True,
    help="Validate the config and the files it refers to, report all errors, and exit. When run as root, the check "
    "uses the permissions of the corresponding systemd unit.",
)
@click.version_option(__version__, prog_name="replicad", message="%(prog)s %(version)s")
@click.pass_obj
def command(process: _Process, *, path: str, check_config: bool) -> int:
    """Run a node of replicad, a replicated, tamper-evident audit log."""
    try:
        if check_config:
            return _check_config(path)
        set_up_logging()  # use the defaults until the config is loaded
        setup = startup.load_when_valid(path, notifier=Notifier(), journal=_log)
        set_up_logging(setup.config.log.level, setup.config.log.format, burst=process.tuning.log_burst)
        return event_loop.run(run_node(setup, path, process.hangup, process.tuning))
    except ConfigError as exc:
        return _report_failed_start(exc, exc.faults, _status_line(exc.faults))
    except ReplicadError as exc:
        return _report_failed_start(exc, [f"replicad: {exc}"], f"not started: {exc}")
    except Exception as exc:  # a bug; re-raise so that the traceback goes to standard error
        Notifier().status(f"not started: {type(exc).__name__}: {exc}")
        raise


def _check_config(path: str) -> int:
    """Run all startup checks, print any warnings, and return the exit code. Raises ConfigError."""
    if (exit_code := unit_check.check(path)) is not None:  # the check was rerun with the unit's permissions
        return exit_code
    config = startup.load_all(path, now_s=time.time()).config
    missing_keys.require_keys(config, path)

    ports = event_loop.run(find_loopback_ports(config))
    errors = [f"{path}: {port}" for port in ports if port.is_error]
    if errors:
        raise ConfigError(errors)
    for port in ports:
        streams.print_error(f"{path}: warning: {port}")

    with as_owner_of(Path(config.data_dir)):  # even a read can create SQLite files, which root must not own
        if preview := preview_text(config):
            streams.print_error(f"{path}: retention: {preview}")
    return streams.say(f"{path}: valid: {config.role} {config.node} of cluster {config.cluster}")


def _report_failed_start(exc: ReplicadError, lines: Sequence[str], status: str) -> int:
    """Report a startup error on standard error and in `systemctl status`."""
    if journal.is_journal(sys.stderr):
        set_up_logging()
        for line in lines:
            _log.error("not_started", line)
    else:
        streams.print_error("\n".join(lines))
    Notifier().status(status)
    return exc.exit_code


def _status_line(faults: Sequence[str]) -> str:
    return f"config: {faults[0]}" if len(faults) == 1 else f"config: {len(faults)} errors, starting with: {faults[0]}"
