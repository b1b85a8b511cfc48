"""The ``replicad-cli pki`` commands for managing a private CA, a front end to :mod:`replicad.security.pki`."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, TypeVar

import click

from replicad.admin.renewal import renew_certificates
from replicad.cli.options import CommandGroup, FilePath, Session, count, epilog, output_option
from replicad.cli.output import Output
from replicad.security import certificates, pki
from replicad.security.pki import Authority, StoredCertificate

DEFAULT_DIR = Path("pki")

_TITLES = ("NAME", "KIND", "SUBJECT", "NAMES", "USE", "EXPIRES", "ISSUED BY", "FILE")
_DAYS = click.IntRange(1, pki.MAX_DAYS)
_Function = TypeVar("_Function", bound=Callable[..., Any])


def _dir_option(function: _Function) -> _Function:
    """Add the --dir and --output options shared by all ``pki`` commands."""
    return click.option(
        "--dir",
        "directory",
        type=FilePath(directory=True),
        default=DEFAULT_DIR,
        show_default=True,
        metavar="DIR",
        help="CA directory. Do not store it on a node, because anyone who obtains ca.key can add nodes.",
    )(output_option(function))


def _days_option(default: int) -> Callable[[_Function], _Function]:
    return click.option(
        "--days",
        type=_DAYS,
        default=default,
        show_default="as long as the CA" if default == pki.MAX_DAYS else True,
        metavar="N",
        help="Lifetime in days, limited by the CA's own expiry.",
    )


_force_option = click.option("--force", is_flag=True, help="Replace an existing certificate.")
_hosts_option = click.option(
    "--host",
    "hosts",
    multiple=True,
    required=True,
    metavar="HOST|IP",
    help="Hostname or IP address to include in the certificate; can be repeated.",
)


@click.group("pki", cls=CommandGroup, no_args_is_help=False)
@output_option
def command() -> None:
    """Create a CA and certificates for nodes and clients.

    Use these commands if you do not already have a PKI. Copy each NAME.crt and NAME.key to the corresponding node, and
    ca.crt to all nodes and clients. Nodes pick up a replaced certificate within seconds, without a restart.
    """


@command.command(
    "init",
    epilog=epilog(
        """\
JSON fields: as for `pki show`, plus made (false if the CA already existed).""",
        """\
Examples:
  # Create a CA in ./pki
  replicad-cli pki init

  # Choose the directory and the name
  replicad-cli pki init --dir ~/replicad-pki --name "Example log CA\"""",
    ),
)
@click.option(
    "--name", default="replicad CA", show_default=True, metavar="NAME", help="Prefix of the CA's common name."
)
@_days_option(pki.CA_DAYS)
@_dir_option
@click.pass_obj
def init(session: Session, directory: Path, name: str, days: int) -> None:
    """Create a CA, consisting of the private ca.key and the public ca.crt.

    An existing CA is left unchanged.
    """
    authority, is_new = Authority.create(directory, name=name, days=days, now=_now())
    ca = authority.entries()[0]  # CAs are listed before the certificates they issued
    _show(Output(session), [ca], is_new=is_new)


@command.group("issue", cls=CommandGroup, no_args_is_help=False)
@output_option
def issue() -> None:
    """Issue a certificate for a node, a gateway or a client."""


@issue.command(
    "node",
    epilog=epilog(
        """\
JSON fields: as for `pki show`, plus made (false if it already existed).""",
        """\
Examples:
  # A node that clients reach by name and by IP address
  replicad-cli pki issue node node-1 --host node-1.example.org --host 192.0.2.1""",
    ),
)
@click.argument("name")
@_hosts_option
@_days_option(pki.MAX_DAYS)
@_force_option
@_dir_option
@click.pass_obj
def issue_node(session: Session, *, directory: Path, name: str, hosts: tuple[str, ...], days: int, force: bool) -> None:
    """Issue a certificate for a node.

    NAME is the node name from the config. The certificate and key are written to DIR/NAME.crt and DIR/NAME.key. If the
    certificate already exists and is for the same hosts, it is left unchanged.
    """
    _issue(session, directory, name, kind=pki.NODE, hosts=hosts, days=days, force=force)


@issue.command(
    "server",
    epilog=epilog(
        """\
JSON fields: as for `pki show`, plus made (false if it already existed).""",
        """\
Examples:
  # An HTTP gateway
  replicad-cli pki issue server gateway --host gateway.example.org""",
    ),
)
@click.argument("name")
@_hosts_option
@_days_option(pki.MAX_DAYS)
@_force_option
@_dir_option
@click.pass_obj
def issue_server(
    session: Session, *, directory: Path, name: str, hosts: tuple[str, ...], days: int, force: bool
) -> None:
    """Issue a certificate for an HTTP gateway.

    The certificate and key are written to DIR/NAME.crt and DIR/NAME.key, where NAME must not be a node name. If the
    certificate already exists and is for the same hosts, it is left unchanged.

    Nodes do not accept this certificate from a client, and replicad's clients do not accept it from a node.
    """
    _issue(session, directory, name, kind=pki.SERVER, hosts=hosts, days=days, force=force)


@issue.command(
    "client",
    epilog=epilog(
        """\
JSON fields: as for `pki show`, plus made (false if it already existed).""",
        """\
Examples:
  # A client that authenticates as "billing"
  replicad-cli pki issue client billing""",
    ),
)
@click.argument("name")
@_days_option(pki.CLIENT_DAYS)
@_force_option
@_dir_option
@click.pass_obj
def issue_client(session: Session, directory: Path, name: str, days: int, force: bool) -> None:
    """Issue a certificate for a client.

    NAME is the client's name in the nodes' tokens_file. The certificate and key are written to DIR/NAME.crt and
    DIR/NAME.key. An existing certificate is left unchanged.
    """
    _issue(session, directory, name, kind=pki.CLIENT, hosts=(), days=days, force=force)


def _issue(
    session: Session, directory: Path, name: str, *, kind: str, hosts: tuple[str, ...], days: int, force: bool
) -> None:
    """Issue a certificate of the given kind and print its details."""
    with Authority.changing(directory) as authority:
        old = authority.find(name)
        entry, is_new = authority.issue(name, kind=kind, hosts=hosts, days=days, now=_now(), force=force)
    output = Output(session)
    _show(output, [entry], is_new=is_new)
    if force and old is not None and old.kind == pki.NODE:
        _suggest_revocation(output, directory)


def _suggest_revocation(output: Output, directory: Path) -> None:
    output.hint(
        "old node keys stay valid until you revoke them: install the new files, then copy the list in "
        f"{directory / pki.RETIRED_KEYS} into every node's config and reload"
    )


@command.command(
    "renew",
    epilog=epilog(
        """\
JSON fields: as for `pki show`, one object per certificate.""",
        """\
Examples:
  # Renew all certificates that expire within 30 days
  replicad-cli pki renew --within 30

  # Renew one node's certificate
  replicad-cli pki renew node-1""",
        """\
Replace the CA without downtime:
  # 1. Create a new CA; copy ca.crt (old and new CA) to all nodes and clients
  replicad-cli pki renew ca

  # 2. Renew all certificates; copy them to their hosts
  replicad-cli pki renew

  # 3. Remove the old CA; copy ca.crt to all nodes and clients
  replicad-cli pki renew ca --drop-old""",
    ),
)
@click.argument("names", nargs=-1, metavar="[NAME]...")
@click.option(
    "--within",
    type=count,
    metavar="DAYS",
    help="Renew only certificates that expire within this number of days.",
)
@click.option(
    "--keep-key", is_flag=True, help="Reuse the private keys, for nodes that load them as systemd credentials."
)
@click.option("--drop-old", is_flag=True, help="With `renew ca`, remove all but the newest CA from ca.crt.")
@click.option(
    "--days",
    type=_DAYS,
    metavar="N",
    help="Lifetime in days. By default, a node or server certificate lasts as long as the CA, or keeps a custom "
    f"lifetime other than {pki.OLD_DEFAULT_DAYS} days. A client certificate lasts {pki.CLIENT_DAYS} days, and a CA "
    f"{pki.CA_DAYS}.",
)
@click.option("--force", is_flag=True, help="With `renew ca`, proceed even if the previous step is incomplete.")
@_dir_option
@click.pass_obj
def renew(
    session: Session,
    *,
    directory: Path,
    names: tuple[str, ...],
    within: int | None,
    keep_key: bool,
    drop_old: bool,
    days: int | None,
    force: bool,
) -> None:
    """Renew certificates.

    Each certificate is reissued for the same subject and hosts, with a new expiration date and a new key. If you omit
    NAME, all certificates except the CA's are renewed. If NAME is "ca", a new CA is created and used for all future
    certificates.
    """
    if pki.CA in names:
        if len(names) > 1 or within is not None:
            raise click.UsageError(
                "`renew ca` cannot be combined with other certificate names or with --within; renew the CA first, in "
                "a separate command"
            )
        with Authority.changing(directory) as authority:
            if drop_old:
                authority.drop_old_cas(force=force)
            else:
                authority.add_ca(days=days or pki.CA_DAYS, now=_now(), force=force)
        _show(Output(session), [entry for entry in authority.entries() if entry.kind == pki.CA])
        return
    if drop_old:
        raise click.UsageError("--drop-old is valid only with `renew ca`")
    with Authority.changing(directory) as authority:
        renewed = renew_certificates(authority, names, within_days=within, days=days, keep_key=keep_key, now=_now())
    output = Output(session)
    _show(output, renewed)
    if not keep_key and any(entry.kind == pki.NODE for entry in renewed):
        _suggest_revocation(output, directory)
    ca = authority.bundle[0]
    if renewed and _now().timestamp() >= certificates.renew_by_s(ca):
        end = certificates.day(certificates.not_after_s(ca))
        output.note(f"no certificate outlives the CA, which expires on {end}; start with `replicad-cli pki renew ca`")
    if not renewed:
        reason = "there are no certificates" if within is None else f"none expires within {within} days"
        output.hint(f"no certificate was renewed: {reason}")


@command.command(
    "show",
    epilog=epilog(
        """\
JSON fields, one object per certificate: name, kind (ca, node, server or
  client), subject, names (SAN), usages, expires_ms, issuer, file, current
  (true for the active CA and the certificates that it issued),
  key_fingerprint.""",
        """\
Examples:
  # List all certificates with their expiry dates
  replicad-cli pki show

  # List the node names
  replicad-cli pki show --output json | jq -r 'select(.kind == "node") | .name'""",
    ),
)
@_dir_option
@click.pass_obj
def show(session: Session, directory: Path) -> None:
    """List the certificates with their names and expiry dates."""
    _show(Output(session), Authority.open(directory).entries())


def _show(output: Output, entries: list[StoredCertificate], *, is_new: bool | None = None) -> None:
    """Print a table of certificates.

    Commands that create a certificate pass ``is_new``: True if it was just created, or False if it already existed.
    """
    if is_new is False:
        output.hint("nothing was changed because the files already exist")
    extra_fields = {} if is_new is None else {"made": is_new}
    output.table(_TITLES, [(_cells(entry), _fields(entry) | extra_fields) for entry in entries])


def _fields(entry: StoredCertificate) -> dict[str, object]:
    return {
        "name": entry.name,
        "kind": entry.kind,
        "subject": entry.certificate.subject.rfc4514_string(),
        "names": entry.names,
        "usages": pki.usages(entry.certificate),
        "expires_ms": int(entry.expires_s * 1000),
        "issuer": entry.certificate.issuer.rfc4514_string(),
        "current": entry.current,
        "key_fingerprint": certificates.key_fingerprint(entry.certificate),
        "file": str(entry.file),
    }


def _cells(entry: StoredCertificate) -> tuple[str, ...]:
    """Return a certificate's table cells in _TITLES order.

    If a CA has been replaced, both it and the certificates that it issued are labeled "(old)".
    """
    old = "" if entry.current else " (old)"
    issuer = "itself" if entry.kind == pki.CA else entry.certificate.issuer.rfc4514_string()
    subject = entry.certificate.subject.rfc4514_string()
    names = ",".join(entry.names) or "-"
    use = "+".join(pki.usages(entry.certificate))
    expires = certificates.day(entry.expires_s)
    return (entry.name, entry.kind + old, subject, names, use, expires, issuer, str(entry.file))


def _now() -> datetime:
    """Return the current time truncated to seconds, the precision used in certificates."""
    return datetime.now(UTC).replace(microsecond=0)
