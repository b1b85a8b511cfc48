"""Prepare for startup: load the config and the files it refers to, and wait for the ports to become available.

While waiting, the node asks systemd to extend the start timeout.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

from replicad.config.file import load_config
from replicad.config.model import Config
from replicad.errors import CertificateDateError, ConfigError, DataDirectoryError, KeyFileError
from replicad.net.listening import HELD_PORT_S, is_held
from replicad.process.logger import Logger
from replicad.process.systemd import EXTEND_S, STATUS_S, Notifier
from replicad.security import certificates, signing_key, tokens_file
from replicad.security.certificates import Files, Identity
from replicad.security.signing_key import Signer
from replicad.server.transport.listeners import host_and_port, listen_addresses, resolve_each
from replicad.storage.lock import check_directory

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class NodeSetup:
    """The validated config, including its principals, and the node's keys. ``identity`` is None without TLS."""

    config: Config
    signer: Signer
    identity: Identity | None


def load_when_valid(
    path: str | Path,
    *,
    notifier: Notifier,
    journal: Logger,
    clock: Callable[[], float] = time.time,
    pause: Callable[[float], object] = time.sleep,
) -> NodeSetup:
    """Call :func:`load_all`, retrying if the only error is that the certificate is outside its validity period.

    This error is often temporary after a boot: the clock may be behind, or the certificate may be about to be renewed.
    Once retries have started, other config errors are retried too, because the files may be incomplete while they are
    being replaced.
    """
    reported: list[str] = []
    while True:
        try:
            setup = load_all(path, now_s=clock())
        except ConfigError as exc:
            is_waiting = bool(reported)
            if not is_waiting and not isinstance(exc, CertificateDateError):
                raise
            if exc.faults != reported:
                reported = exc.faults
                for error in reported:
                    journal.warning("waiting_for_certificate", f"{error}; the node will start once this is fixed")
            notifier.status(f"waiting to start: {reported[0]}")
            notifier.extend_timeout(EXTEND_S)
            pause(STATUS_S)
        else:
            return setup


def load_all(path: str | Path, *, now_s: float, env: Mapping[str, str] = os.environ) -> NodeSetup:
    """Load the config at ``path`` and the files it refers to, and validate them as of ``now_s``.

    Raises:
        ConfigError: Lists all errors in the config or, if the config is valid, all errors in the referenced files, each
            prefixed with its config key.
        CertificateDateError: The only errors concern certificate validity periods.
    """
    config = load_config(path, env)
    errors: list[str] = []
    only_dates = True

    def read(prefix: str, load: Callable[[], T]) -> T | None:
        """Return the result of ``load``, or collect its errors so that they can all be reported together."""
        nonlocal only_dates
        try:
            return load()
        except (ConfigError, KeyFileError, DataDirectoryError) as exc:
            only_dates = only_dates and isinstance(exc, CertificateDateError)
            lines = exc.faults if isinstance(exc, ConfigError) else [str(exc)]
            errors.extend(f"{path}: {prefix}{line}" for line in lines)
        return None

    signer = read("key: ", lambda: _load_signer(config, env))
    identity = None
    if (tls := config.tls) is not None:
        files = Files(tls.certificate, tls.key_file, tls.ca)
        revoked = config.revoked_tls_keys
        # These errors already include their config keys.
        identity = read("", lambda: certificates.load(files, name=config.node, now_s=now_s, revoked=revoked, env=env))
    principals = read("tokens_file: ", lambda: tokens_file.with_principals(config).principals)
    read("", lambda: require_authentication(config))
    read("data_dir: ", lambda: check_directory(Path(config.data_dir)))
    if errors or signer is None or principals is None:
        if only_dates:
            raise CertificateDateError(errors)
        raise ConfigError(errors)
    return NodeSetup(replace(config, principals=principals), signer, identity)


def require_authentication(config: Config) -> None:
    """Raise ConfigError if the node would accept every caller, unless its config asks for that."""
    if not (config.tls or config.tokens_file or config.auth_token or config.allow_anonymous):
        raise ConfigError(
            [
                "tokens_file: neither this key nor AUTH_TOKEN is set, so every local user could read and post; set"
                " AUTH_TOKEN on all nodes (for the packaged service, in /etc/replicad/node.env), or set"
                " `allow_anonymous: true` to run without authentication"
            ]
        )


def _load_signer(config: Config, env: Mapping[str, str]) -> Signer:
    signer = signing_key.load_signer(config.key_file, config.node, env=env)
    signing_key.check_matches(signer, config.this_node.signing_keys)
    return signer


async def wait_for_ports(config: Config, *, notifier: Notifier, journal: Logger) -> None:
    """Wait up to HELD_PORT_S if an outgoing connection is using one of the node's listen ports.

    This can happen because the kernel may choose a listen port as the source port of any outgoing connection. If a port
    is unavailable for another reason, the error is reported later, when the node tries to listen.
    """
    resolved = await resolve_each(listen_addresses(config).values())
    deadline = time.monotonic() + HELD_PORT_S
    for address, targets in resolved.items():
        if isinstance(targets, ConnectionError) or not _is_any_held(targets):
            continue
        why = f"the port of {address} is in use by an outgoing connection"
        remedy = "to prevent this, add the port to the net.ipv4.ip_local_reserved_ports sysctl"
        journal.warning("waiting_for_port", f"{why}; waiting up to {HELD_PORT_S:g} s; {remedy}")
        notifier.status(f"waiting to start: {why}")
        while _is_any_held(targets) and time.monotonic() < deadline:
            notifier.extend_timeout(EXTEND_S)
            await asyncio.sleep(STATUS_S)


def _is_any_held(targets: list[str]) -> bool:
    return any(is_held(*host_and_port(target)) for target in targets)
