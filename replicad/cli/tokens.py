"""``replicad-cli tokens``: manage the entries of a tokens file."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import click

from replicad.admin.text import count_text
from replicad.cli.errors import Failure
from replicad.cli.options import FilePath, Group, Session, epilog, output_option, size
from replicad.cli.output import Output
from replicad.config.principals import RESERVED_NAMES, Principal, Role, Roles, time_text
from replicad.config.units import DAY_S
from replicad.config.values import is_name
from replicad.errors import ExitCode
from replicad.files import exists
from replicad.security import tokens_file
from replicad.security.roles import hash_of, new_token

MAX_DAYS = 36_500  # as for certificates; omit --expires for a token that does not expire
_RELOAD = "to apply the change, run on each node that uses this file: systemctl reload replicad"
_INVENTORY = "add this entry to the inventory's one list replicad_tokens, and run the playbook replicad.cluster.tokens:"


def lifetime(text: str) -> int:
    """Return the seconds of ``90d``, ``12h`` or ``30m``."""
    match = re.fullmatch("([1-9][0-9]{0,5})([mhd])", text)
    seconds = int(match[1]) * {"m": 60, "h": 3600, "d": DAY_S}[match[2]] if match else 0
    if not 0 < seconds <= MAX_DAYS * DAY_S:
        raise click.BadParameter(f"{text!r} is not a lifetime; use 90d, 12h or 30m, at most {MAX_DAYS}d")
    return seconds


file_option = click.option(
    "--file",
    "path",
    type=FilePath(),
    required=True,
    metavar="FILE",
    help="Tokens file, as in tokens_file of the config.",
)


@click.group("tokens", cls=Group, no_args_is_help=False)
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
    entries = tokens_file.load(path) if path and exists(path) else ()
    first = next((each for each in entries if each.name == name), None)
    token = new_token()
    principal = Principal(
        name,
        frozenset(Role(role) for role in roles),
        hash=hash_of(token),
        expires_at=float(int(time.time()) + lifetime_s) if lifetime_s else 0.0,
        rate=rate or (first.rate if first else 0),
        rate_bytes=rate_bytes or (first.rate_bytes if first else 0),
    )
    output, fields = Output(session), {**_fields(principal), "token": token, "hash": principal.hash}
    if path is None:
        output.show(token, fields)
        # JSON strings, because YAML would read a name such as "no", or the time, as another type.
        given = (key for key in ("name", "roles", "hash", "expires", "rate", "rate_bytes") if fields[key])
        entry = "\n    ".join(f"{key}: {json.dumps(fields[key])}" for key in given)
        output.hint(f"save the token now: it is not shown again; {_INVENTORY}\nreplicad_tokens:\n  - {entry}")
        return
    tokens_file.add(path, principal)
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
    principals, output, now_s = tokens_file.load(path), Output(session), time.time()
    rows = []
    for each in principals:
        expires = time_text(each.expires_at) if each.expires_at else "never"
        expires += " (expired)" if each.expired(now_s) else ""
        source = each.certificate and f"certificate {each.certificate}"
        rates = (str(each.rate or ""), str(each.rate_bytes or ""))
        cells = (each.name, Roles("").show(each.roles), source or each.hash[: len("sha256:") + 8], expires, *rates)
        rows.append((cells, {**_fields(each), "expired": each.expired(now_s)}))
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
    entries = [each for each in tokens_file.load(path) if each.name == name]
    if not entries:
        raise Failure(f"{path} has no entry for {name}", exit_code=ExitCode.NOT_FOUND)
    if len(entries) == 1 and not every:
        remedy = f"to revoke all access of {name}: replicad-cli tokens revoke {name} --all --file {path}"
        raise Failure(f"{name} has only one token; nothing was revoked", exit_code=ExitCode.USAGE, remedy=remedy)
    count = tokens_file.remove(path, name, keep_newest=not every)
    output = Output(session)
    output.show(f"{name}: {count_text(count, 'token')} revoked", {"name": name, "revoked": count})
    lost = {role for entry in entries for role in entry.roles} - entries[-1].roles
    if lost and not every:
        output.note(f"{name} has lost the role {', '.join(sorted(lost))}, which its newest token lacks")
    output.hint(_RELOAD)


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
