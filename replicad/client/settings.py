"""Client settings, taken from arguments or the environment, and argument validation."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from replicad.address import DEFAULT_ADDRESS, is_local, split_address
from replicad.client.tls import TlsFiles
from replicad.client.types import StreamChoice
from replicad.errors import BadRequest
from replicad.log.limits import MAX_INT64
from replicad.log.streams import stream_fault, stream_in_environment

N = TypeVar("N", int, int | None)

ADDRESS_VARIABLE = "REPLICAD_ADDRESS"
TOKEN_VARIABLE = "AUTH_TOKEN"  # noqa: S105 - the variable's name
CA_VARIABLE = "REPLICAD_CA"
CERTIFICATE_VARIABLE = "REPLICAD_CERTIFICATE"
KEY_VARIABLE = "REPLICAD_KEY"

MAX_CONCERN_DIGITS = 9  # more nodes than any cluster has
#: gRPC drops a request with huge metadata as if the node were down. A token cut to this length still exceeds the
#: nodes' limit, but arrives, so that the error names the cause.
SENT_TOKEN_CHARS = 20 << 10
MAX_TIMEOUT_S = 1e9  # 30 years; gRPC fails an RPC immediately if its timeout exceeds about 200 years


@dataclass(frozen=True, slots=True)
class ClientSettings:
    """Validated client settings. A token can be used without TLS only if all addresses are local."""

    addresses: tuple[str, ...]  # HOST:PORT; non-empty and without duplicates
    token: str = field(repr=False)  # "" for none
    timeout_s: float  # positive and finite
    write_concern: str  # "" for the server's default
    tls: TlsFiles | None = None


def make_settings(
    addresses: str | Sequence[str] | None,
    *,
    token: str | None,
    timeout_s: float,
    write_concern: str | int | None,
    ca: str | Path | None = None,
    certificate: str | Path | None = None,
    key: str | Path | None = None,
    env: Mapping[str, str] = os.environ,
) -> ClientSettings:
    """Validate the settings, falling back to the environment for arguments that are None. Raises ValueError."""
    if addresses is None:
        addresses = env.get(ADDRESS_VARIABLE) or DEFAULT_ADDRESS
    listed = addresses.split(",") if isinstance(addresses, str) else addresses
    valid = [checked_address(address.strip()) for address in listed if address.strip()]
    unique = tuple(dict.fromkeys(valid))
    if not unique:
        raise ValueError("no node address specified; expected HOST:PORT")
    token = checked_token(env.get(TOKEN_VARIABLE, "") if token is None else token)
    tls = _tls_files(
        env.get(CA_VARIABLE, "") if ca is None else ca,
        env.get(CERTIFICATE_VARIABLE, "") if certificate is None else certificate,
        env.get(KEY_VARIABLE, "") if key is None else key,
    )
    remote = [address for address in unique if not is_local(address)]
    if token and tls is None and remote:
        raise ValueError(
            f"TLS is required, because the token would be sent to {remote[0]} unencrypted; specify the nodes' CA "
            f"bundle with --ca or {CA_VARIABLE}, or connect through a local tunnel"
        )
    return ClientSettings(
        addresses=unique,
        token=token,
        timeout_s=checked_timeout(timeout_s),
        write_concern=checked_concern(write_concern),
        tls=tls,
    )


def client_stream(stream: StreamChoice, env: Mapping[str, str] = os.environ) -> str:
    """Return the client's default stream, or "" for none. Raises ValueError."""
    if stream is False:
        return ""
    if stream is None:
        return stream_in_environment(env)
    if fault := stream_fault(stream):
        raise ValueError(fault)
    return stream


def checked_address(address: str) -> str:
    """Validate a HOST:PORT address. Raises ValueError.

    Without this check, a port number above 65535 would silently wrap around in gRPC.
    """
    if split_address(address) is None:
        raise ValueError(
            f"address {address!r} is not HOST:PORT with a port from 1 to 65535; for example, use 127.0.0.1:50052"
            " or [::1]:50052"
        )
    return address


def checked_token(token: str) -> str:
    """Return the token to send in requests. Raises ValueError, whose message never includes the token."""
    if re.fullmatch("[!-~]*", token) is None:
        raise ValueError(
            "the token contains whitespace, a line break or characters other than printable ASCII; set the token"
            f" argument or {TOKEN_VARIABLE} to the token alone, not the whole line or file"
        )
    return token[:SENT_TOKEN_CHARS]


def _tls_files(ca: str | Path, certificate: str | Path, key: str | Path) -> TlsFiles | None:
    """Return the TLS file paths, or None if TLS is disabled.

    Raises ValueError if only one of ``certificate`` and ``key`` is set, or if they are set without ``ca``.
    """
    if bool(certificate) != bool(key):
        present = "certificate" if certificate else "key"
        missing = "key" if certificate else "certificate"
        raise ValueError(
            f"a client {present} requires a {missing}; pass --{missing} FILE or set REPLICAD_{missing.upper()}"
        )
    if certificate and not ca:
        raise ValueError(f"a client certificate requires the nodes' CA bundle; pass --ca FILE or set {CA_VARIABLE}")
    return TlsFiles(str(ca), str(certificate), str(key)) if ca else None


def checked_timeout(timeout_s: float) -> float:
    """Return the timeout, capped at MAX_TIMEOUT_S. Raises ValueError if it is not positive."""
    # Unlike "<= 0", this also rejects NaN.
    if not timeout_s > 0:
        raise ValueError(f"timeout {timeout_s!r} is not a positive number of seconds")
    return float(min(timeout_s, MAX_TIMEOUT_S))


def checked_concern(write_concern: str | int | None) -> str:
    """Return the write concern in wire format, where "" selects the server's default. Raises BadRequest."""
    if write_concern is None:
        return ""
    text = str(write_concern)
    is_number = text.isascii() and text.isdecimal() and len(text) <= MAX_CONCERN_DIGITS
    if text not in ("", "majority", "all") and not (is_number and int(text) > 0):
        raise BadRequest(f"unknown write concern {text[:32]!r}; use a number (1 or more), majority or all")
    return text


def checked_number(name: str, value: N) -> N:
    """Validate an offset, count or time. Raises BadRequest if it is out of range."""
    if value is not None and not (isinstance(value, int) and 0 <= value <= MAX_INT64):
        raise BadRequest(f"{name} must be an integer from 0 to 2**63 - 1, not {value!r}")
    return value


def checked_last(last: int | None, from_offset: int | None) -> int | None:
    """Validate the ``last`` argument of a read. Raises BadRequest if ``from_offset`` is also specified."""
    if last is not None and from_offset:
        raise BadRequest(f"from_offset={from_offset} and last={last} cannot be combined; specify only one")
    return checked_number("last", last)


def checked_level(level: str, known: Sequence[str]) -> str:
    """Validate a read level. Raises BadRequest if it is not in ``known``."""
    if level not in known:
        raise BadRequest(f"unknown read level {level!r}; expected one of {', '.join(known)}")
    return level
