"""``replicad-cli tokens``: manage the entries of a tokens file. :mod:`replicad.admin.tokens` does the work.

A *principal* is the name and the roles that a token stands for.
"""

from __future__ import annotations

import json
import math
import shlex
import time
from collections.abc import Mapping
from pathlib import Path

import click

from replicad.admin.text import count_text
from replicad.admin.tokens import create_token, revoke_tokens
from replicad.cli.options import CommandGroup, FilePath, Session, epilog, output_option, size
from replicad.cli.output import Output
from replicad.config.principals import RESERVED_NAMES, Principal, Roles, time_text
from replicad.config.role import Role
from replicad.config.units import YEAR_S, parse_period
from replicad.config.values import is_name
from replicad.log.streams import ALL_STREAMS, SYSTEM_STREAM, Streams, streams_text
from replicad.security import tokens_file

MAX_LIFETIME_S = 100 * YEAR_S  # omit --expires for a token that does not expire
_SHOWN_HASH_CHARS = len("sha256:") + 8  # enough to tell the tokens of one name apart
_RELOAD = "to apply the change, run on each node that uses this file: systemctl reload replicad"
_INVENTORY = "add this entry to the inventory's one list replicad_tokens, and run the playbook replicad.cluster.tokens:"


def lifetime(text: str) -> int:
    """Return a duration in whole seconds: see :func:`replicad.config.units.parse_period`."""
    try:
        return math.ceil(parse_period(text, max_s=MAX_LIFETIME_S))
    except ValueError as exc:
        raise click.BadParameter(f"{text!r} is not a lifetime; {exc}") from exc


def _streams(_ctx: click.Context, _parameter: click.Parameter, patterns: tuple[str, ...]) -> Streams | None:
    """Return the value of --stream; None if it is missing. Raises click.BadParameter."""
    if not patterns:
        return None
    if SYSTEM_STREAM in patterns:
        raise click.BadParameter(f"the records of {SYSTEM_STREAM} concern all streams; remove it")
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
    help="Tokens file, as in tokens_file of the config.",
)


@click.group("tokens", cls=CommandGroup, no_args_is_help=False)
@output_option
def command() -> None:
    """Create, list and revoke access tokens.

    The tokens file has only hashes of the tokens. A change takes effect when the nodes reload their config.
    """


@command.command(
    "create",
    epilog=epilog(
        """\
JSON fields: name, token, hash, roles, streams, by, source, expires, rate,
  rate_bytes.""",
        """\
Examples:
  # Create a token, and print its lines for Ansible's inventory
  replicad-cli tokens create shop --role writer

  # Create a token for an application that posts messages
  replicad-cli tokens create shop --role writer --file /etc/replicad/tokens.yaml

  # Create a token that reads only the stream billing, and all below tenant
  replicad-cli tokens create anna --role reader --stream billing --stream 'tenant.*'

  # Create a token for Prometheus
  replicad-cli tokens create prometheus --role monitor --file /etc/replicad/tokens.yaml

  # Create a token for 90 days and save it in a file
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
    help="Role of the token; can be repeated.",
)
@click.option(
    "--stream",
    "streams",
    multiple=True,
    metavar="STREAM",
    callback=_streams,
    help="Limit a reader or writer to this stream, or with STREAM.* to all below it; can be repeated.  [default: as "
    "the other tokens of NAME in --file, else no limit]",
)
@click.option("--all-streams", is_flag=True, help="Set no limit, even if other tokens of NAME have one.")
@click.option(
    "--expires",
    "lifetime_s",
    type=lifetime,
    metavar="LIFETIME",
    help="Lifetime, such as 12h, 90d or 1y.  [default: unlimited]",
)
@click.option("--rate", type=click.IntRange(1, 1_000_000_000), help="Messages per second that NAME may post.")
@click.option("--rate-bytes", type=size, metavar="SIZE", help="Bytes per second that NAME may post, such as 1MiB.")
@click.option(
    "--file",
    "path",
    type=FilePath(),
    metavar="FILE",
    help="Tokens file, as in tokens_file of the config.  [default: print the entry for Ansible's inventory]",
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
    path: Path | None,
) -> None:
    """Create a token and print it.

    The token is shown only once. The author of messages posted with it is NAME.

    To replace a token, create a second one with the same NAME, reload the nodes, give the new token to the client, and
    revoke the old one. With --file, a second token has the streams and rate limits of the first one by default.
    Without --file, give them again.
    """
    if not is_name(name) or name in RESERVED_NAMES:
        raise click.UsageError(
            f"{name!r} is not a valid name: use 1 to 64 of a-z 0-9 . _ -; reserved: {', '.join(RESERVED_NAMES)}."
        )
    if all_streams:
        if streams is not None:
            raise click.UsageError("--stream sets a limit, and --all-streams none: omit one of them.")
        streams = ALL_STREAMS
    token, principal, other_limits = create_token(
        name, map(Role, roles), streams=streams, lifetime_s=lifetime_s, rate=rate, rate_bytes=rate_bytes, path=path
    )
    output = Output(session)
    fields = {**_fields(principal), "token": token, "hash": principal.hash}
    limit = streams_text(principal.streams.patterns)
    for other in other_limits:
        output.note(f"this token has {limit}, but another one of {name} has {streams_text(other.patterns)}")
    if principal.streams.is_limited:
        if streams is None:
            output.note(f"this token is limited to {limit}, as the others of {name} are")
        _warn_of_new_limit(output, principal.streams)
    if path is None:
        output.show(token, fields)
        # The inventory is unknown here. It may have a limited token that this one is meant to replace.
        advice = f"save the token now: it is not shown again; it has {limit}"
        output.hint(f"{advice}; {_INVENTORY}\n{_inventory_yaml(fields)}")
        return
    output.show_completed(
        token,
        fields,
        completed=f"the new token is lost, but its hash is in {path}: create another token, then remove the lost one: "
        f"replicad-cli tokens revoke {name} --file {path}",
    )
    output.hint(f"save the token now: it is not shown again; {_RELOAD}")


def _warn_of_new_limit(output: Output, streams: Streams) -> None:
    """Print what to check before the nodes get an entry with streams."""
    options = " ".join(f"--stream {shlex.quote(pattern)}" for pattern in streams.patterns)
    output.hint(
        "a stream also has the older records whose ids begin with its name and a colon; to see who has posted them: "
        f"replicad-cli count {options} --by @author"
    )


@command.command(
    "list",
    epilog=epilog(
        """\
JSON fields: name, roles, streams, by, source, expires, expired, rate,
  rate_bytes.""",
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
        fields = {**_fields(principal), "expired": principal.expired(now_s)}
        rows.append((_cells(principal, now_s), fields))
    output.table(("NAME", "ROLES", "STREAMS", "CREDENTIAL", "EXPIRES", "RATE", "RATE BYTES"), rows)


@command.command(
    "revoke",
    epilog=epilog(
        """\
JSON fields: name, revoked.""",
        """\
Examples:
  # After a replacement: revoke all tokens but the newest
  replicad-cli tokens revoke shop --file /etc/replicad/tokens.yaml

  # Revoke all access of a client
  replicad-cli tokens revoke shop --all --file /etc/replicad/tokens.yaml""",
    ),
)
@click.argument("name")
@click.option("--all", "every", is_flag=True, help="Revoke the newest token too.")
@file_option
@output_option
@click.pass_obj
def revoke(session: Session, name: str, every: bool, path: Path) -> None:
    """Revoke the tokens of a name, except the newest one.

    When the nodes reload, they also end the calls that were opened with the revoked tokens.
    """
    revoked, lost_roles, changed_streams = revoke_tokens(path, name, keep_newest=not every)
    output = Output(session)
    output.show(f"{name}: {count_text(revoked, 'token')} revoked", {"name": name, "revoked": revoked})
    if lost_roles:
        output.note(f"{name} has lost the role {', '.join(sorted(lost_roles))}, which its newest token lacks")
    if changed_streams is not None:
        output.note(f"the remaining token of {name} has {streams_text(changed_streams.patterns)}, unlike a revoked one")
    output.hint(_RELOAD)


def _inventory_yaml(fields: Mapping[str, object]) -> str:
    """Return the entry of a new token for Ansible's inventory, from its JSON fields."""
    lines = []
    for key in ("name", "roles", "streams", "hash", "expires", "rate", "rate_bytes"):
        if fields[key]:
            # JSON strings, because YAML would read a name such as "no", or the time, as another type.
            lines.append(f"{key}: {json.dumps(fields[key])}")
    return "replicad_tokens:\n  - " + "\n    ".join(lines)


def _cells(principal: Principal, now_s: float) -> tuple[str, ...]:
    """Return a row of ``tokens list``."""
    roles = Roles("").show(principal.roles)  # as the tokens file writes them
    credential = f"certificate {principal.certificate}" if principal.certificate else principal.hash[:_SHOWN_HASH_CHARS]
    expires = time_text(principal.expires_at) if principal.expires_at else "never"
    if principal.expired(now_s):
        expires += " (expired)"
    streams = ",".join(principal.streams.patterns) or "(all)"  # a stream can have the name all
    rates = (str(principal.rate or ""), str(principal.rate_bytes or ""))
    return (principal.name, roles, streams, credential, expires, *rates)


def _fields(principal: Principal) -> dict[str, object]:
    return {
        "name": principal.name,
        "roles": [role.value for role in Role if role in principal.roles],
        "streams": list(principal.streams.patterns) or None,
        "by": "token" if principal.hash else "certificate",
        "source": principal.source,
        "expires": time_text(principal.expires_at) if principal.expires_at else None,
        "rate": principal.rate or None,
        "rate_bytes": principal.rate_bytes or None,
    }
