"""Principals and the tokens file parser.

The file is parsed in the same way as the config; see :mod:`replicad.config.sections`. For the roles, see
docs/internals/adr/0019.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Annotated, Any

from replicad.config.issuer import Issuer, check_issuer
from replicad.config.limits import MAX_RATE
from replicad.config.role import Role
from replicad.config.sections import (
    Draft,
    Fault,
    InvalidError,
    Path,
    Section,
    SectionReader,
    Sections,
    build,
    path_text,
)
from replicad.config.values import (
    BadValue,
    Boolean,
    Complaint,
    Count,
    Duration,
    Key,
    Name,
    Names,
    Size,
    StreamList,
    Text,
    any_of,
    did_you_mean,
    shown,
)
from replicad.limits.callers import SEPARATOR, is_subject
from replicad.log.streams import ALL_STREAMS, Streams
from replicad.text.units import parse_time

TOKEN_PREFIX = "rpcd_"  # noqa: S105 - makes tokens recognizable to people and secret scanners
TOKEN_PATTERN = TOKEN_PREFIX + "[A-Za-z0-9_-]{43,}"
MAX_PRINCIPALS = 4096  # a file with this many entries is about 600 KiB
MAX_BURST_S = 86_400
MAX_TOKEN_CHARS = 16 << 10  # an ID token with 200 groups has about 12,000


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
    """A tokens file entry: a name and its roles, authenticated by a token, a certificate or an issuer.

    1. At most one of ``hash``, ``certificate`` and ``jwt`` is set, and exactly one in a tokens file.
    2. The entry contains no secrets.
    3. A stream-limited principal has only LIMITED_ROLES.
    4. An entry with ``jwt`` is never a caller. Each of its tokens yields a principal of its own; see :meth:`subject`.

    Omitted keys default to "" or 0, which means no expiry and the rate limits from the config.
    """

    name: Annotated[
        str, Name("The principal's name, stored as the author of its records. Several entries may share a name.")
    ]
    roles: Annotated[frozenset[Role], Roles("The principal's roles: reader, writer, admin, monitor, node.")]
    hash: Annotated[str, TokenHash("The hash of the token. Set one of hash, certificate and jwt.")] = ""
    certificate: Annotated[str, San("The DNS name in the client certificate.")] = ""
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
    former_names: Annotated[
        tuple[str, ...], Names("The principal's earlier names. Retries of their posts are still deduplicated.")
    ] = ()
    jwt: Annotated[
        Issuer | None, Section("Accept the read-only tokens that this issuer has signed.", of=Issuer, optional=True)
    ] = None
    display: str = ""  # a signed token's untrusted description of its subject, such as an email address

    @property
    def source(self) -> str:
        """The hash, the certificate name, or the issuer and audience, which identify the entry."""
        return f"{self.jwt.issuer} for {self.jwt.audience}" if self.jwt else self.hash or self.certificate

    @property
    def is_signed(self) -> bool:
        """Whether this is the subject of a signed token."""
        return is_subject(self.name)

    def subject(self, subject: str) -> str:
        """Return the principal name for one of this issuer's subjects. No entry can have such a name."""
        return f"{self.name}{SEPARATOR}{subject}"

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
            if first != index and (entry.get("jwt") or entries[first].get("jwt")):
                wrong = f"value is the same as in principals[{first}], but an issuer cannot share its name"
                yield Fault((*path, "name"), wrong, "use another name")
        if entry.get("jwt"):
            yield from check_issuer(entry, path)
    yield from _check_distinct_issuers(entries)


def _check_distinct_issuers(entries: list[Draft]) -> Iterator[Fault]:
    """Check that a token can select only one entry, and that each URL has one source of trust."""
    first_with_audience: dict[tuple[str, str], int] = {}
    ca_files: dict[str, str] = {}  # by URL
    for index, entry in enumerate(entries):
        jwt = entry.get("jwt") or {}
        path = ("principals", index, "jwt")
        if "issuer" in jwt and "audience" in jwt:
            first = first_with_audience.setdefault((jwt["issuer"], jwt["audience"]), index)
            if first != index:
                yield Fault(path, f"issuer and audience are the same as in principals[{first}]", "merge the entries")
        if (
            jwt.get("jwks_url")
            and "ca_file" in jwt
            and ca_files.setdefault(jwt["jwks_url"], jwt["ca_file"]) != jwt["ca_file"]
        ):
            yield Fault(path, "another entry has the same jwks_url with another ca_file", "use the same ca_file")


def _check_one_credential(entry: Draft, path: Path) -> Iterator[Fault]:
    """Check that the entry specifies exactly one of a token hash, a certificate name and an issuer."""
    if "hash" not in entry or "certificate" not in entry:
        return
    if entry["jwt"] is not None:
        if entry["hash"] or entry["certificate"]:
            yield Fault(path, "entry has both jwt and a hash or certificate", "set only one of them")
        return
    if entry["hash"] and entry["certificate"]:
        yield Fault(path, "entry has both a hash and a certificate", "set only one of them")
    if not entry["hash"] and not entry["certificate"]:
        yield Fault(path, "entry has neither a hash nor a certificate", "set one of them, or jwt")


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
