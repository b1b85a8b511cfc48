"""Create and revoke access tokens. One name can have several, so that a client can change its token without a pause."""

from __future__ import annotations

import time
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.errors import CommandRefused, ExitCode
from replicad.files import exists
from replicad.security import tokens_file
from replicad.security.roles import hash_of, new_token


class CreatedToken(NamedTuple):
    """A new token, and its entry for a tokens file, which has only its hash."""

    token: str
    principal: Principal


class Revocation(NamedTuple):
    """The result of :func:`revoke_tokens`."""

    revoked: int  # the number of tokens
    lost_roles: set[Role]  # that the remaining token lacks; empty if none remains


def create_token(
    name: str,
    roles: Iterable[Role],
    *,
    lifetime_s: int | None,
    rate: int | None,
    rate_bytes: int | None,
    path: Path | None,
) -> CreatedToken:
    """Create a token.

    Args:
        name: The author of the messages that are posted with it.
        roles: What it may do.
        lifetime_s: None if it never expires.
        rate: Messages per second. None takes the limit of the name's first token in the file, or sets no limit.
        rate_bytes: Bytes per second, with the same default.
        path: The tokens file to add it to, which may be new; None to store nothing.
    """
    if path is not None and exists(path):
        earlier = _entries_of(path, name)
        if earlier:
            rate = rate or earlier[0].rate
            rate_bytes = rate_bytes or earlier[0].rate_bytes
    token = new_token()
    principal = Principal(  # in which 0 means "no limit"
        name,
        frozenset(roles),
        hash=hash_of(token),
        expires_at=float(int(time.time()) + lifetime_s) if lifetime_s else 0.0,
        rate=rate or 0,
        rate_bytes=rate_bytes or 0,
    )
    if path is not None:
        tokens_file.add(path, principal)
    return CreatedToken(token, principal)


def revoke_tokens(path: Path, name: str, *, keep_newest: bool) -> Revocation:
    """Remove the tokens of a name from a tokens file. Raises CommandRefused if that would remove none."""
    entries = _entries_of(path, name)
    if not entries:
        raise CommandRefused(f"{path} has no entry for {name}", exit_code=ExitCode.NOT_FOUND)
    if len(entries) == 1 and keep_newest:
        remedy = f"to revoke all access of {name}: replicad-cli tokens revoke {name} --all --file {path}"
        raise CommandRefused(f"{name} has only one token; nothing was revoked", exit_code=ExitCode.USAGE, remedy=remedy)
    revoked = tokens_file.remove(path, name, keep_newest=keep_newest)
    lost_roles: set[Role] = set()
    if keep_newest:
        newest = entries[-1]
        for entry in entries:
            lost_roles |= entry.roles - newest.roles
    return Revocation(revoked, lost_roles)


def _entries_of(path: Path, name: str) -> list[Principal]:
    """Return the entries of a name, the oldest first."""
    return [entry for entry in tokens_file.load(path) if entry.name == name]
