"""Principals and the tokens file parser.

The file is parsed in the same way as the config; see :mod:`replicad.config.sections`. For the roles, see
docs/understand/adr/0019.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Annotated, Any

from replicad.config.limits import MAX_RATE
from replicad.config.role import Role
from replicad.config.sections import Draft, Fault, InvalidError, Path, SectionReader, Sections, build, path_text
from replicad.config.values import (
    BadValue,
    Boolean,
    Complaint,
    Count,
    Duration,
    Key,
    Name,
    Size,
    Text,
    any_of,
    did_you_mean,
    shown,
)
from replicad.log.streams import ALL_STREAMS, MAX_PATTERNS, SYSTEM_STREAM, Streams
from replicad.text.units import parse_time

TOKEN_PREFIX = "rpcd_"  # noqa: S105 - makes tokens recognizable to people and secret scanners
MAX_PRINCIPALS = 4096  # a file with this many entries is about 600 KiB
MAX_BURST_S = 86_400


ANONYMOUS_NAME = "anonymous"  # author of records posted while authentication is disabled
SHARED_NAME = "token"  # author of records posted with the shared AUTH_TOKEN
RESERVED_NAMES = (ANONYMOUS_NAME, SHARED_NAME)
LIMITED_ROLES = frozenset({Role.READER, Role.WRITER})  # the other roles are cluster-wide

# --- the tokens file's keys --------------------------------------------------------------------------------------


class Roles(Key):
    """A list of roles."""

    def read(self, value: object) -> frozenset[Role]:
        words = tuple(Role)
        if not isinstance(value, list | tuple) or not value:
            raise BadValue(
                f"invalid value: {shown(value)}",
                f"specify a non-empty list of roles, such as [reader, writer]; valid roles: {', '.join(words)}",
            )
        for word in value:
            if word not in words:
                raise BadValue(f"invalid entry: {shown(word)}", did_you_mean(word, words) or f"use {any_of(words)}")
        return frozenset(Role(word) for word in value)

    def show(self, value: Any) -> str:
        return ",".join(role for role in Role if role in value)

    def form(self) -> str:
        return f"a list of one or more of {', '.join(Role)}"


class StreamList(Key):
    """The streams to which a principal is limited."""

    def read(self, value: object) -> Streams:
        # Reject an empty list: an operator would take it to mean "no streams", but it would grant access to all of
        # them.
        if not isinstance(value, list | tuple) or not value:
            raise BadValue(
                f"invalid value: {shown(value)}",
                "specify a list of streams, such as [billing], or omit the key to allow access to all records",
            )
        try:
            streams = Streams.of(value)
        except ValueError as exc:
            wrong, _, remedy = str(exc).rpartition("; ")
            raise BadValue(f"invalid value: {wrong}", remedy) from exc
        if streams.includes(SYSTEM_STREAM):
            raise BadValue(
                f"cannot grant access to the {SYSTEM_STREAM} stream, because it contains information about all streams",
                "remove it",
            )
        return streams

    def show(self, value: Any) -> str:
        return str(value)

    def form(self) -> str:
        return f"a list of 1 to {MAX_PATTERNS} stream names; NAME.* matches all streams under NAME"


class TokenHash(Text):
    """A token hash: ``sha256:`` followed by 64 hex digits."""

    def read(self, value: object) -> str:
        remedy = "create a new token with `replicad-cli tokens create`"
        if isinstance(value, str) and value.startswith(TOKEN_PREFIX):
            raise BadValue(
                "expected a hash but found a token (not shown)", f"the token may have been exposed, so {remedy}"
            )
        if not isinstance(value, str) or re.fullmatch(r"sha256:[0-9a-f]{64}", value) is None:
            raise BadValue("must be sha256: followed by 64 lowercase hex digits", remedy)
        return value

    def form(self) -> str:
        return "sha256: followed by 64 hex digits"


class San(Text):
    """A DNS subject alternative name from a certificate."""

    def read(self, value: object) -> str:
        text = super().read(value)
        if re.fullmatch(r"[a-z0-9]([a-z0-9._-]{0,251}[a-z0-9])?", text) is None:
            raise BadValue(f"{shown(text)} is not a lowercase DNS name", "copy the name from the certificate")
        return text

    def form(self) -> str:
        return "a lowercase DNS name"


_MAX_TIME_S = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC).timestamp()  # the latest that time_text can format


class Time(Key):
    """A Unix time in seconds, or 0 if unset. See :func:`replicad.text.units.parse_time`."""

    suffix = "_at"

    def read(self, value: object) -> float:
        try:
            moment = parse_time(value)
        except ValueError as exc:
            raise BadValue(f"must be a time, not {shown(value)}", str(exc)) from exc
        if moment.year < 1971:  # the Unix epoch would be 0, which means unset
            raise BadValue(f"the year {moment.year} is too far in the past", "use a time in the future")
        return min(moment.timestamp(), _MAX_TIME_S)

    def show(self, value: Any) -> str:
        return time_text(value) if value else "none"

    def form(self) -> str:
        return "a date, or a UTC time such as 2027-01-31T12:00:00Z"


def time_text(seconds: float) -> str:
    """Format a Unix time for the tokens file."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


@dataclass(frozen=True, slots=True)
class Principal:
    """A tokens file entry: a name and its roles, authenticated by a token or a certificate.

    1. At most one of ``hash`` and ``certificate`` is set, and exactly one in a tokens file.
    2. The entry contains no secrets.
    3. A stream-limited principal has only LIMITED_ROLES.

    Omitted keys default to "" or 0, which means no expiry and the rate limits from the config.
    """

    name: Annotated[
        str, Name("The principal's name, stored as the author of its records. Several entries may share a name.")
    ]
    roles: Annotated[frozenset[Role], Roles("The principal's roles: reader, writer, admin, monitor, node.")]
    hash: Annotated[str, TokenHash("The hash of the token. Set either hash or certificate.")] = ""
    certificate: Annotated[str, San("The DNS name in the client certificate. Set either hash or certificate.")] = ""
    expires_at: Annotated[float, Time("When the entry expires.")] = 0.0
    rate: Annotated[
        int,
        Count("Maximum messages per second posted under this name. Default: limits.principal_rate.", at_most=MAX_RATE),
    ] = 0
    rate_bytes: Annotated[
        int,
        Size(
            "Maximum bytes per second posted under this name. Default: limits.principal_bytes.",
            name="rate_bytes",
            at_most=MAX_RATE,
        ),
    ] = 0
    streams: Annotated[
        Streams, StreamList("Restricts all of the entry's access to these streams. Default: all records.")
    ] = ALL_STREAMS
    burst_s: Annotated[
        float,
        Duration(
            "How much of its unused rate limits this name can save up for a burst. Default: 2s.",
            at_least=1,
            at_most=MAX_BURST_S,
        ),
    ] = 0.0
    unrestrained: Annotated[
        bool, Boolean("Accept this name's posts even if they would soon fill a disk. For senders that cannot wait.")
    ] = False
    intermittent: Annotated[
        bool,
        Boolean("Do not warn if this name, as a sender or an archiver, falls silent. For hosts that are often off."),
    ] = False

    @property
    def source(self) -> str:
        """The hash or certificate name, which identifies the entry."""
        return self.hash or self.certificate

    def expired(self, now_s: float) -> bool:
        """Return whether this tokens file entry has expired at Unix time ``now_s``. False if ``expires_at`` is 0."""
        return bool(self.expires_at) and now_s >= self.expires_at


@dataclass(frozen=True, slots=True)
class TokensFile:
    """The top level of the tokens file."""

    principals: Annotated[
        tuple[Principal, ...],
        Sections(
            "The authorized principals, with one entry per token or certificate.",
            of=Principal,
            at_least=0,
            at_most=MAX_PRINCIPALS,
        ),
    ] = field(default=())


def parse_tokens(mapping: object, *, nodes: Iterable[str] = ()) -> tuple[Principal, ...]:
    """Build the principals from the parsed tokens file. Raises InvalidError, which lists every error.

    ``nodes`` contains the configured node names, which are reserved and cannot be used as principal names.
    """
    if not isinstance(mapping, Mapping):
        raise InvalidError([Fault((), "the file is not a mapping of keys to values", "start with `principals:`")])
    reader = SectionReader(TokensFile, forbidden={"token": _NO_TOKEN})
    draft = reader.section(TokensFile, mapping, ())
    entries = draft.get("principals") or []
    if faults := [*reader.faults, *_check_entries(entries, frozenset(nodes))]:
        raise InvalidError(faults)
    principals: tuple[Principal, ...] = build(TokensFile, {"principals": entries}).principals
    return principals


_NO_TOKEN = Complaint(
    "a token (not shown) must not be in this file", "create a new one with `replicad-cli tokens create`"
)


def _check_entries(entries: list[Draft], nodes: frozenset[str]) -> Iterator[Fault]:
    """Validate each tokens file entry as a whole, and check that the entries are consistent with each other.

    If a value was already reported as invalid, it is missing from its entry, and checks that depend on it are skipped.
    """
    first_with_credential: dict[str, int] = {}  # the index of the first entry with each hash or certificate
    first_with_name: dict[str, int] = {}
    for index, entry in enumerate(entries):
        path: Path = ("principals", index)
        yield from _check_one_credential(entry, path)
        for key in ("hash", "certificate"):
            if credential := entry.get(key):
                first = first_with_credential.setdefault(credential, index)
                if first != index:
                    wrong = f"value is the same as {path_text(('principals', first, key))}"
                    yield Fault((*path, key), wrong, "remove one of the two entries")
        yield from _check_no_impersonation(entry, path, nodes)
        yield from _check_limited_roles(entry, path)
        if "name" in entry:
            first = first_with_name.setdefault(entry["name"], index)
            yield from _check_same_rates(entries, first, index)


def _check_one_credential(entry: Draft, path: Path) -> Iterator[Fault]:
    """Check that the entry specifies exactly one of a token hash and a certificate name."""
    if "hash" not in entry or "certificate" not in entry:
        return
    if entry["hash"] and entry["certificate"]:
        yield Fault(path, "entry has both a hash and a certificate", "set only one of them")
    if not entry["hash"] and not entry["certificate"]:
        yield Fault(path, "entry has neither a hash nor a certificate", "set one of them")


def _check_no_impersonation(entry: Draft, path: Path, nodes: frozenset[str]) -> Iterator[Fault]:
    """Check that the entry cannot be mistaken for a node, or for one of the built-in principals."""
    name = entry.get("name")
    roles = entry.get("roles", frozenset())
    certificate = entry.get("certificate")
    if certificate and Role.NODE in roles:
        remedy = "remove the role: certificates of configured nodes receive it automatically"
        yield Fault((*path, "roles"), "cannot grant the node role to a certificate", remedy)
    if certificate in nodes:
        yield Fault(
            (*path, "certificate"),
            "value is the name of a node in the config",
            "remove the entry: nodes do not need one",
        )
    if name in RESERVED_NAMES:
        yield Fault((*path, "name"), f"the name {name} is reserved", "use another name")
    client_roles = roles - {Role.NODE}
    if name in nodes and client_roles:
        yield Fault((*path, "name"), f"{name} is the name of a node in the config", "use another name")


def _check_limited_roles(entry: Draft, path: Path) -> Iterator[Fault]:
    """Check that a stream-limited principal has no role that would let it bypass its stream restriction."""
    other_roles = entry.get("roles", frozenset()) - LIMITED_ROLES
    if other_roles and entry.get("streams", ALL_STREAMS).is_limited:
        wrong = f"cannot be combined with the {' or '.join(sorted(other_roles))} role"
        yield Fault((*path, "streams"), wrong, "grant this entry only the reader and writer roles")


def _check_same_rates(entries: list[Draft], first: int, index: int) -> Iterator[Fault]:
    """Check that the tokens file entries at ``first`` and ``index``, which share a name, have equal rate limits."""
    for key in ("rate", "rate_bytes", "burst_s", "unrestrained"):
        if key in entries[first] and key in entries[index] and entries[first][key] != entries[index][key]:
            wrong = f"value differs from principals[{first}], which has the same name"
            yield Fault(
                ("principals", index, key.removesuffix("_s")),
                wrong,
                "set the same value for both: limits apply per name",
            )
