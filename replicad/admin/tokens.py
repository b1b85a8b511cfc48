"""Create and revoke access tokens. One name can have several, so that a client can change its token without a pause."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from replicad.config.principals import LIMITED_ROLES, Principal
from replicad.config.role import Role
from replicad.errors import CommandRejected, ExitCode
from replicad.files import exists
from replicad.log.streams import ALL_STREAMS, Streams, streams_text
from replicad.security import tokens_file
from replicad.security.roles import hash_of, new_token


class CreatedToken(NamedTuple):
    """A new token, and its entry for a tokens file, which has only its hash."""

    token: str
    principal: Principal
    other_limits: list[Streams]  # of the name's earlier tokens, as far as they differ from the new one's


class Revocation(NamedTuple):
    """The result of :func:`revoke_tokens`."""

    revoked: int  # the number of tokens
    lost_roles: set[Role]  # that the remaining token lacks; empty if none remains
    changed_streams: Streams | None = None  # those of the remaining token, if a revoked one had others


def create_token(
    name: str,
    roles: Iterable[Role],
    *,
    streams: Streams | None,
    lifetime_s: int | None,
    rate: int | None,
    rate_bytes: int | None,
    path: Path | None,
) -> CreatedToken:
    """Create a token.

    Args:
        name: The author of the messages that are posted with it.
        roles: What it may do.
        streams: Its limit. None takes that of the name's tokens in the file, so that a replacement keeps it.
        lifetime_s: None if it never expires.
        rate: Messages per second. None takes the limit of the name's first token in the file, or sets no limit.
        rate_bytes: Bytes per second, with the same default.
        path: The tokens file to add it to, which may be new; None to store nothing.

    Raises:
        CommandRejected: The earlier tokens leave the streams open, or a role cannot be limited.
    """
    earlier = _entries_of(path, name) if path is not None and exists(path) else []
    if earlier:
        rate = rate or earlier[0].rate
        rate_bytes = rate_bytes or earlier[0].rate_bytes
    limits = list(dict.fromkeys(entry.streams for entry in earlier))
    if streams is None:
        streams = _common_limit(name, limits)
    token = new_token()
    principal = Principal(  # in which 0 means "no limit"
        name,
        frozenset(roles),
        hash=hash_of(token),
        expires_at=float(int(time.time()) + lifetime_s) if lifetime_s else 0.0,
        rate=rate or 0,
        rate_bytes=rate_bytes or 0,
        streams=streams,
    )
    other_roles = principal.roles - LIMITED_ROLES
    if streams.is_limited and other_roles:
        raise CommandRejected(
            f"{name} is limited to {streams_text(streams.patterns)}, but the role {min(other_roles)} cannot be limited",
            exit_code=ExitCode.USAGE,
            remedy="give only the roles reader and writer, or create the token with --all-streams",
        )
    if path is not None:
        tokens_file.add(path, principal)
    return CreatedToken(token, principal, [limit for limit in limits if limit != streams])


def _common_limit(name: str, limits: Sequence[Streams]) -> Streams:
    """Return the only one of a name's different limits, or no limit for a new name. Raises CommandRejected."""
    if len(limits) > 1:
        raise CommandRejected(
            f"the tokens of {name} differ in their streams: {'; '.join(map(str, limits))}",
            exit_code=ExitCode.USAGE,
            remedy="choose those of the new token with --stream or --all-streams",
        )
    return limits[0] if limits else ALL_STREAMS


def revoke_tokens(path: Path, name: str, *, keep_newest: bool) -> Revocation:
    """Remove the tokens of a name from a tokens file. Raises CommandRejected if that would remove none."""
    entries = _entries_of(path, name)
    if not entries:
        raise CommandRejected(f"{path} has no entry for {name}", exit_code=ExitCode.NOT_FOUND)
    if len(entries) == 1 and keep_newest:
        remedy = f"to revoke all access of {name}: replicad-cli tokens revoke {name} --all --file {path}"
        raise CommandRejected(
            f"{name} has only one token; nothing was revoked", exit_code=ExitCode.USAGE, remedy=remedy
        )
    revoked = tokens_file.remove(path, name, keep_newest=keep_newest)
    if not keep_newest:
        return Revocation(revoked, lost_roles=set())
    newest = entries[-1]
    lost_roles = {role for entry in entries for role in entry.roles - newest.roles}
    have_same_streams = all(entry.streams == newest.streams for entry in entries)
    return Revocation(revoked, lost_roles, changed_streams=None if have_same_streams else newest.streams)


def _entries_of(path: Path, name: str) -> list[Principal]:
    """Return the entries of a name, the oldest first."""
    return [entry for entry in tokens_file.load(path) if entry.name == name]
