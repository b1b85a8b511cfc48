"""Create and revoke access tokens. A principal can have several tokens, which allows rotation without downtime."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from replicad.config.principals import LIMITED_ROLES, Principal
from replicad.config.role import Role
from replicad.errors import CommandRejected, ExitCode
from replicad.files import exists
from replicad.limits.callers import entry_of, is_subject
from replicad.log.streams import ALL_STREAMS, Streams, streams_text
from replicad.security import tokens_file
from replicad.security.roles import hash_of, new_token


class CreatedToken(NamedTuple):
    """A newly created token and its entry in the tokens file. The entry stores a hash rather than the token itself."""

    token: str
    principal: Principal
    other_limits: list[Streams]  # stream limits of the principal's existing tokens that differ from the new one's


class Revocation(NamedTuple):
    """The result of :func:`revoke_tokens`."""

    revoked: int  # the number of tokens
    lost_roles: set[Role]  # roles that only the revoked tokens had; empty if no token remains
    # The remaining token's streams, or None if the revoked tokens had the same ones.
    changed_streams: Streams | None = None


def create_token(
    name: str,
    roles: Iterable[Role],
    *,
    streams: Streams | None,
    lifetime_s: int | None,
    rate: int | None,
    rate_bytes: int | None,
    path: Path | None,
    burst_s: float | None = None,
    unrestrained: bool = False,
    intermittent: bool = False,
    former_names: Iterable[str] = (),
) -> CreatedToken:
    """Create a token.

    Args:
        name: The principal name, recorded as the author of posted messages.
        roles: The roles to grant.
        streams: The accessible streams. None inherits them from the principal's existing tokens, so that rotation
            preserves the limit.
        lifetime_s: The token's lifetime, or None for no expiry.
        rate: The limit in messages per second. None inherits the limit of the principal's first token, if any.
        rate_bytes: The limit in bytes per second, inherited in the same way.
        path: The tokens file to create or update, or None to skip storing the token.
        burst_s: The burst of the rate limits, inherited like them.
        unrestrained: Whether the principal may fill the disks. An existing exemption is inherited.
        intermittent: Whether the principal may fall silent without a warning, inherited in the same way.
        former_names: The principal's earlier names, in addition to those of its existing tokens.

    Raises:
        CommandRejected: The existing tokens have conflicting stream limits, or a role cannot be stream-limited.
    """
    earlier = _entries_of(path, name) if path is not None and exists(path) else []
    if earlier and earlier[0].jwt:
        raise CommandRejected(
            f"{name} is an issuer of signed tokens", exit_code=ExitCode.USAGE, remedy="choose another name"
        )
    if earlier:
        rate = rate or earlier[0].rate
        rate_bytes = rate_bytes or earlier[0].rate_bytes
        burst_s = burst_s or earlier[0].burst_s
        unrestrained = unrestrained or earlier[0].unrestrained
    limits = list(dict.fromkeys(entry.streams for entry in earlier))
    if streams is None:
        streams = _common_limit(name, limits)
    token = new_token()
    principal = Principal(  # 0 means "no limit" in these fields
        name,
        frozenset(roles),
        hash=hash_of(token),
        expires_at=float(int(time.time()) + lifetime_s) if lifetime_s else 0.0,
        rate=rate or 0,
        rate_bytes=rate_bytes or 0,
        burst_s=burst_s or 0.0,
        unrestrained=unrestrained,
        intermittent=intermittent or any(entry.intermittent for entry in earlier),
        former_names=tuple(sorted(set(former_names).union(*(entry.former_names for entry in earlier)))),
        streams=streams,
    )
    other_roles = principal.roles - LIMITED_ROLES
    if streams.is_limited and other_roles:
        raise CommandRejected(
            f"{name} is limited to {streams_text(streams.patterns)}, "
            f"but the {min(other_roles)} role cannot be limited to specific streams",
            exit_code=ExitCode.USAGE,
            remedy="grant only the reader and writer roles, or create the token with --all-streams",
        )
    if path is not None:
        tokens_file.add(path, principal)
    return CreatedToken(token, principal, [limit for limit in limits if limit != streams])


def _common_limit(name: str, limits: Sequence[Streams]) -> Streams:
    """Return the streams that a principal's existing tokens can access, or ALL_STREAMS for a new principal.

    Raises CommandRejected if the tokens are not all limited to the same streams.
    """
    if len(limits) > 1:
        raise CommandRejected(
            f"cannot choose streams for the new token, because the existing tokens for {name} have different stream "
            f"limits: {'; '.join(map(str, limits))}",
            exit_code=ExitCode.USAGE,
            remedy="specify the new token's streams with --stream or --all-streams",
        )
    return limits[0] if limits else ALL_STREAMS


def revoke_tokens(path: Path, name: str, *, keep_newest: bool) -> Revocation:
    """Remove a principal's tokens from a tokens file. Raises CommandRejected if there are none to remove."""
    entries = _entries_of(path, name)
    if is_subject(name):
        remedy = f"add it to jwt.denied_subjects in the entry {entry_of(name)}"
        raise CommandRejected(f"{name} has signed tokens", exit_code=ExitCode.USAGE, remedy=remedy)
    if not entries:
        raise CommandRejected(f"{path} has no entry for {name}", exit_code=ExitCode.NOT_FOUND)
    if len(entries) == 1 and keep_newest:
        remedy = f"to revoke all access for {name}, run: replicad-cli tokens revoke {name} --all --file {path}"
        raise CommandRejected(
            f"{name} has only one token, so there are no older tokens to revoke; nothing was revoked",
            exit_code=ExitCode.USAGE,
            remedy=remedy,
        )
    revoked = tokens_file.remove(path, name, keep_newest=keep_newest)
    if not keep_newest:
        return Revocation(revoked, lost_roles=set())
    newest = entries[-1]
    lost_roles = {role for entry in entries for role in entry.roles - newest.roles}
    have_same_streams = all(entry.streams == newest.streams for entry in entries)
    return Revocation(revoked, lost_roles, changed_streams=None if have_same_streams else newest.streams)


def _entries_of(path: Path, name: str) -> list[Principal]:
    """Return a principal's entries, oldest first."""
    return [entry for entry in tokens_file.load(path) if entry.name == name]
