"""``replicad-cli tokens``: manage the entries of a tokens file. :mod:`replicad.admin.tokens` does the work.

A *principal* is the name and the roles that a token stands for.
"""

from __future__ import annotations

import json
import re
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
from replicad.config.units import DAY_S
from replicad.config.values import is_name
from replicad.security import tokens_file

MAX_DAYS = 36_500  # as for certificates; omit --expires for a token that does not expire
_UNIT_S = {"m": 60, "h": 3600, "d": DAY_S}
_SHOWN_HASH_CHARS = len("sha256:") + 8  # enough to tell the tokens of one name apart
_RELOAD = "to apply the change, run on each node that uses this file: systemctl reload replicad"
_INVENTORY = "add this entry to the inventory's one list replicad_tokens, and run the playbook replicad.cluster.tokens:"


def lifetime(text: str) -> int:
    """Return the seconds of ``90d``, ``12h`` or ``30m``."""
    if match := re.fullmatch("(?P<number>[1-9][0-9]{0,5})(?P<unit>[mhd])", text):
        seconds = int(match["number"]) * _UNIT_S[match["unit"]]
        if seconds <= MAX_DAYS * DAY_S:
            return seconds
    raise click.BadParameter(f"{text!r} is not a lifetime; use 90d, 12h or 30m, at most {MAX_DAYS}d")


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
JSON fields: name, token, hash, roles, by, source, expires, rate, rate_bytes.""",
        """\
Examples:
  # Create a token, and print its lines for Ansible's inventory
  replicad-cli tokens create shop --role writer

  # Create a token for an application that posts messages
  replicad-cli tokens create shop --role writer --file /etc/replicad/tokens.yaml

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
    "--expires",
    "lifetime_s",
    type=lifetime,
    metavar="LIFETIME",
    help="Lifetime: 90d, 12h or 30m.  [default: unlimited]",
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
    lifetime_s: int | None,
    rate: int | None,
    rate_bytes: int | None,
    path: Path | None,
) -> None:
    """Create a token and print it.

    The token is shown only once. The author of messages posted with it is NAME.

    To replace a token, create a second one with the same NAME, reload the nodes, give the new token to the client, and
    revoke the old one. With --file, a second token has the rate limits of the first one by default.
    """
    if not is_name(name) or name in RESERVED_NAMES:
        raise click.UsageError(
            f"{name!r} is not a valid name: use 1 to 64 of a-z 0-9 . _ -; reserved: {', '.join(RESERVED_NAMES)}."
        )
    token, principal = create_token(
        name, map(Role, roles), lifetime_s=lifetime_s, rate=rate, rate_bytes=rate_bytes, path=path
    )
    output = Output(session)
    fields = {**_fields(principal), "token": token, "hash": principal.hash}
    if path is None:
        output.show(token, fields)
        output.hint(f"save the token now: it is not shown again; {_INVENTORY}\n{_inventory_yaml(fields)}")
        return
    output.show_completed(
        token,
        fields,
        completed=f"the new token is lost, but its hash is in {path}: create another token, then remove the lost one: "
        f"replicad-cli tokens revoke {name} --file {path}",
    )
    output.hint(f"save the token now: it is not shown again; {_RELOAD}")


@command.command(
    "list",
    epilog=epilog(
        """\
JSON fields: name, roles, by, source, expires, expired, rate, rate_bytes.""",
        """\
Examples:
  # Show names, roles and expiry dates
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
    output.table(("NAME", "ROLES", "CREDENTIAL", "EXPIRES", "RATE", "RATE BYTES"), rows)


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

    When the nodes reload, they also close the streams that were opened with the revoked tokens.
    """
    revoked, lost_roles = revoke_tokens(path, name, keep_newest=not every)
    output = Output(session)
    output.show(f"{name}: {count_text(revoked, 'token')} revoked", {"name": name, "revoked": revoked})
    if lost_roles:
        output.note(f"{name} has lost the role {', '.join(sorted(lost_roles))}, which its newest token lacks")
    output.hint(_RELOAD)


def _inventory_yaml(fields: Mapping[str, object]) -> str:
    """Return the entry of a new token for Ansible's inventory, from its JSON fields."""
    lines = []
    for key in ("name", "roles", "hash", "expires", "rate", "rate_bytes"):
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
    return (principal.name, roles, credential, expires, str(principal.rate or ""), str(principal.rate_bytes or ""))


def _fields(principal: Principal) -> dict[str, object]:
    return {
        "name": principal.name,
        "roles": [role.value for role in Role if role in principal.roles],
        "by": "token" if principal.hash else "certificate",
        "source": principal.source,
        "expires": time_text(principal.expires_at) if principal.expires_at else None,
        "rate": principal.rate or None,
        "rate_bytes": principal.rate_bytes or None,
    }
