"""The ``replicad-cli tokens`` commands for managing a tokens file, a front end to :mod:`replicad.admin.tokens`."""

from __future__ import annotations

import json
import math
import shlex
import time
from collections.abc import Mapping
from pathlib import Path

import click

from replicad.admin.tokens import create_token, revoke_tokens
from replicad.cli.options import CommandGroup, FilePath, Session, epilog, output_option, period, size
from replicad.cli.output import Output
from replicad.config.principals import MAX_BURST_S, RESERVED_NAMES, Principal, Roles, time_text
from replicad.config.role import Role
from replicad.config.values import duration_text, is_name
from replicad.log.streams import ALL_STREAMS, SYSTEM_STREAM, Streams, streams_text
from replicad.security import tokens_file
from replicad.text.human import count_text
from replicad.text.units import YEAR_S, parse_period

MAX_LIFETIME_S = 100 * YEAR_S  # omit --expires for a token that does not expire
_SHOWN_HASH_CHARS = len("sha256:") + 8  # enough to distinguish tokens with the same name
_RELOAD = "to apply the change, run `systemctl reload replicad` on each node that uses this file"
_INVENTORY = (
    "add this entry to the inventory's existing replicad_tokens list and run the replicad.cluster.tokens playbook:"
)


def lifetime(text: str) -> int:
    """Parse a lifetime, rounded up to whole seconds. See :func:`replicad.text.units.parse_period`."""
    try:
        return math.ceil(parse_period(text, max_s=MAX_LIFETIME_S))
    except ValueError as exc:
        raise click.BadParameter(f"{text!r} is not a valid lifetime; {exc}") from exc


def _streams(_ctx: click.Context, _parameter: click.Parameter, patterns: tuple[str, ...]) -> Streams | None:
    """Parse the --stream patterns, or return None if there are none. Raises click.BadParameter."""
    if not patterns:
        return None
    if SYSTEM_STREAM in patterns:
        raise click.BadParameter(
            f"cannot grant access to the {SYSTEM_STREAM} stream, because it contains information about all streams; "
            "omit this stream"
        )
    try:
        return Streams.of(patterns)
    except ValueError as exc:
        raise click.BadParameter(str(exc)) from exc


file_option = click.option(
    "--file",
    "path",
    type=FilePath(),
    required=True,
    metavar="FILE",
    help="Tokens file (tokens_file in the node config).",
)


@click.group("tokens", cls=CommandGroup, no_args_is_help=False)
@output_option
def command() -> None:
    """Create, list and revoke access tokens.

    These commands operate on a tokens file, which stores hashes rather than the tokens themselves. Changes take effect
    when the nodes reload their config.
    """


@command.command(
    "create",
    epilog=epilog(
        """\
JSON fields: name, token, hash, roles, streams, by, source, expires, rate,
  rate_bytes, burst, unrestrained, intermittent, former_names.""",
        """\
Examples:
  # Create a token and print its Ansible inventory entry
  replicad-cli tokens create shop --role writer

  # Create a token for an application that posts messages
  replicad-cli tokens create shop --role writer --file /etc/replicad/tokens.yaml

  # Create a token that can read only the billing and tenant.* streams
  replicad-cli tokens create anna --role reader --stream billing --stream 'tenant.*'

  # Create a token for Prometheus
  replicad-cli tokens create prometheus --role monitor --file /etc/replicad/tokens.yaml

  # Create a token that is valid for 90 days and save it to a file
  replicad-cli tokens create audit --role reader --expires 90d --file tokens.yaml > token""",
    ),
)
@click.argument("name")
@click.option(
    "--role",
    "roles",
    type=click.Choice([role.value for role in Role]),
    multiple=True,
    required=True,
    help="Role to grant; can be repeated.",
)
@click.option(
    "--stream",
    "streams",
    multiple=True,
    metavar="STREAM",
    callback=_streams,
    help="Limit a reader or writer to this stream, or to all streams matching STREAM.*; can be repeated.  [default: "
    "same as NAME's other tokens in --file, else all streams]",
)
@click.option("--all-streams", is_flag=True, help="Allow all streams, even if NAME's other tokens are stream-limited.")
@click.option(
    "--expires",
    "lifetime_s",
    type=lifetime,
    metavar="LIFETIME",
    help="Lifetime, such as 12h, 90d or 1y.  [default: unlimited]",
)
@click.option(
    "--rate", type=click.IntRange(1, 1_000_000_000), metavar="N", help="Messages per second that NAME may post."
)
@click.option("--rate-bytes", type=size, metavar="SIZE", help="Bytes per second that NAME may post, such as 1MiB.")
@click.option(
    "--burst",
    "burst_s",
    type=period,
    metavar="PERIOD",
    help="How much unused rate NAME can save up, such as 10m.  [default: 2s]",
)
@click.option("--unrestrained", is_flag=True, help="Accept NAME's posts even if they would soon fill a disk.")
@click.option("--intermittent", is_flag=True, help="Do not warn if NAME, as a sender or an archiver, falls silent.")
@click.option(
    "--former-name",
    "former_names",
    multiple=True,
    metavar="OLD",
    help="Deduplicate retries of posts that this client made as OLD; can be repeated.",
)
@click.option(
    "--file",
    "path",
    type=FilePath(),
    metavar="FILE",
    help="Tokens file (tokens_file in the node config).  [default: print an Ansible inventory entry]",
)
@output_option
@click.pass_obj
def create(
    session: Session,
    *,
    name: str,
    roles: tuple[str, ...],
    streams: Streams | None,
    all_streams: bool,
    lifetime_s: int | None,
    rate: int | None,
    rate_bytes: int | None,
    burst_s: float | None,
    unrestrained: bool,
    intermittent: bool,
    former_names: tuple[str, ...],
    path: Path | None,
) -> None:
    """Create a token and print it.

    The token is shown only once. Messages posted with it are attributed to NAME.

    To rotate a token, create a second one with the same NAME, reload the nodes, switch the client to the new token, and
    revoke the old one. With --file, the new token inherits the old token's streams and rate limits by default. Without
    --file, you must specify them again.
    """
    if not is_name(name) or name in RESERVED_NAMES:
        raise click.UsageError(
            f"{name!r} is not a valid name: use 1 to 64 characters from a-z 0-9 . _ -; the following names are "
            f"reserved: {', '.join(RESERVED_NAMES)}"
        )
    for former_name in former_names:
        if not is_name(former_name):
            raise click.UsageError(f"--former-name {former_name!r} is not a valid name; use the author of its records")
    if burst_s is not None and not 1 <= burst_s <= MAX_BURST_S:
        raise click.UsageError("--burst must be between 1s and 24h")
    if all_streams:
        if streams is not None:
            raise click.UsageError("--stream and --all-streams are mutually exclusive")
        streams = ALL_STREAMS
    token, principal, other_limits = create_token(
        name,
        map(Role, roles),
        streams=streams,
        lifetime_s=lifetime_s,
        rate=rate,
        rate_bytes=rate_bytes,
        burst_s=burst_s,
        unrestrained=unrestrained,
        intermittent=intermittent,
        former_names=former_names,
        path=path,
    )
    output = Output(session)
    fields = {**_fields(principal), "token": token, "hash": principal.hash}
    limit = streams_text(principal.streams.patterns)
    for other in other_limits:
        output.note(
            f"this token can access {limit}, but another token for {name} can access {streams_text(other.patterns)}"
        )
    if principal.streams.is_limited:
        if streams is None:
            output.note(f"this token is limited to {limit}, like the other tokens for {name}")
        _warn_of_new_limit(output, principal.streams)
    if path is None:
        output.show(token, fields)
        # We cannot see the inventory, which may contain a stream-limited token that this one is meant to replace.
        advice = f"save the token now: it will not be shown again; it can access {limit}"
        output.hint(f"{advice}; {_INVENTORY}\n{_inventory_yaml(fields)}")
        return
    output.show_completed(
        token,
        fields,
        completed=f"the new token is lost, but its hash is in {path}: create another token, then remove the lost one: "
        f"replicad-cli tokens revoke {name} --file {path}",
    )
    output.hint(f"save the token now: it will not be shown again; {_RELOAD}")


def _warn_of_new_limit(output: Output, streams: Streams) -> None:
    """Tell the operator what to check before deploying a stream-limited token."""
    options = " ".join(f"--stream {shlex.quote(pattern)}" for pattern in streams.patterns)
    output.hint(
        "a stream includes any existing records whose IDs start with its name and a colon; to see who posted them: "
        f"replicad-cli count {options} --by @author"
    )


@command.command(
    "list",
    epilog=epilog(
        """\
JSON fields: name, roles, streams, by, source, expires, expired, rate,
  rate_bytes, burst, unrestrained, intermittent, former_names, jwt.""",
        """\
Examples:
  # Show names, roles, streams and expiry dates
  replicad-cli tokens list --file /etc/replicad/tokens.yaml""",
    ),
)
@file_option
@output_option
@click.pass_obj
def list_tokens(session: Session, path: Path) -> None:
    """List the entries of a tokens file, without the tokens themselves."""
    output = Output(session)
    now_s = time.time()
    rows = []
    for principal in tokens_file.load(path):
        fields = {
            **_fields(principal),
            "expired": principal.expired(now_s),
            "jwt": principal.jwt and principal.jwt.fields,
        }
        rows.append((_cells(principal, now_s), fields))
    limits = ("RATE", "RATE BYTES", "BURST", "UNRESTRAINED", "INTERMITTENT")
    output.table(("NAME", "ROLES", "STREAMS", "CREDENTIAL", "EXPIRES", *limits), rows)


@command.command(
    "revoke",
    epilog=epilog(
        """\
JSON fields: name, revoked.""",
        """\
Examples:
  # After rotating a token, revoke all but the newest
  replicad-cli tokens revoke shop --file /etc/replicad/tokens.yaml

  # Revoke all of a client's tokens
  replicad-cli tokens revoke shop --all --file /etc/replicad/tokens.yaml""",
    ),
)
@click.argument("name")
@click.option("--all", "every", is_flag=True, help="Revoke the newest token too.")
@file_option
@output_option
@click.pass_obj
def revoke(session: Session, name: str, every: bool, path: Path) -> None:
    """Revoke all but the newest of a principal's tokens.

    The revocation takes effect when the nodes reload their config. At that point, they also cancel any running requests
    that use a revoked token.
    """
    revoked, lost_roles, changed_streams = revoke_tokens(path, name, keep_newest=not every)
    output = Output(session)
    output.show(f"{name}: {count_text(revoked, 'token')} revoked", {"name": name, "revoked": revoked})
    if lost_roles:
        output.note(f"{name} has lost roles that its newest token does not grant: {', '.join(sorted(lost_roles))}")
    if changed_streams is not None:
        output.note(
            f"stream access has changed: the remaining token for {name} can access "
            f"{streams_text(changed_streams.patterns)}"
        )
    output.hint(_RELOAD)


def _inventory_yaml(fields: Mapping[str, object]) -> str:
    """Format a new token's JSON fields as an Ansible inventory entry."""
    lines = []
    limits = ("rate", "rate_bytes", "burst", "unrestrained", "intermittent")
    for key in ("name", "roles", "streams", "hash", "expires", *limits, "former_names"):
        if fields[key]:
            # Quote values as JSON, because YAML would not parse a timestamp or a name such as "no" as a string.
            lines.append(f"{key}: {json.dumps(fields[key])}")
    return "replicad_tokens:\n  - " + "\n    ".join(lines)


def _cells(principal: Principal, now_s: float) -> tuple[str, ...]:
    """Return a row of ``tokens list``."""
    roles = Roles("").show(principal.roles)  # same format as the tokens file
    credential = f"certificate {principal.certificate}" if principal.certificate else principal.hash[:_SHOWN_HASH_CHARS]
    if principal.jwt:
        credential = f"signed by {principal.source}"
    expires = time_text(principal.expires_at) if principal.expires_at else "never"
    if principal.expired(now_s):
        expires += " (expired)"
    streams = ",".join(principal.streams.patterns) or "(all)"  # parenthesized because "all" is a valid stream name
    if principal.jwt and principal.jwt.maps_groups:
        streams = "(by group)"
    rates = (str(principal.rate or ""), str(principal.rate_bytes or ""))
    burst = duration_text(principal.burst_s) if principal.burst_s else ""
    exemptions = ("yes" if principal.unrestrained else "", "yes" if principal.intermittent else "")
    name = principal.name + (f" (formerly {', '.join(principal.former_names)})" if principal.former_names else "")
    return (name, roles, streams, credential, expires, *rates, burst, *exemptions)


def _fields(principal: Principal) -> dict[str, object]:
    return {
        "name": principal.name,
        "roles": [role.value for role in Role if role in principal.roles],
        "streams": list(principal.streams.patterns) or None,
        "by": _kind_of(principal),
        "source": principal.source,
        "expires": time_text(principal.expires_at) if principal.expires_at else None,
        "rate": principal.rate or None,
        "rate_bytes": principal.rate_bytes or None,
        "burst": duration_text(principal.burst_s) if principal.burst_s else None,
        "unrestrained": principal.unrestrained,
        "intermittent": principal.intermittent,
        "former_names": list(principal.former_names),
    }


def _kind_of(principal: Principal) -> str:
    if principal.jwt:
        return "jwt"
    return "token" if principal.hash else "certificate"
