"""This node's TLS credentials, for its ports and its connections to other nodes, reloaded when the files change.

Also ends connections that the current CA bundle no longer trusts, and warns before the certificate expires
(docs/understand/adr/0017, 0018). :mod:`replicad.security.certificates` checks that the files fit together.

An *identity* is the checked content of three files: certificate, private key, and the *bundle* of trusted CAs. A node
has two ports. On the *mutual* one, callers must show a certificate too; the other is for callers with a token.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, cast

import grpc

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.config.model import Tls as TlsConfig
from replicad.config.units import DAY_S
from replicad.core.health import Problem, Reason, refused_files
from replicad.errors import CertificateDateError, ConfigError, Unauthorized
from replicad.process.logger import Logger
from replicad.security import certificates
from replicad.security.certificates import Files, Identity
from replicad.transport.access import Context, peer_pem
from replicad.transport.addresses import by_mutual_port
from replicad.wire.problems import certificate_expiry

KNOWN_PEERS = 256  # certificates verified since the last rotation; each takes 2 KiB, with a padded chain 100 KiB

# The closer the expiry of the certificate, the more often it is logged.
NOTICE_EVERY_S = 24 * 3600.0
WARN_EVERY_S = 6 * 3600.0
EXPIRED_EVERY_S = 3600.0


class ExpiryNotice(NamedTuple):
    """At which level, and how often, the expiry of the certificate is logged."""

    level: str
    every_s: float


def load(config: Config, *, now_s: float) -> Identity | None:
    """Load and check the files that the config names. Return None without TLS. Raises ConfigError with all errors."""
    tls = config.tls
    return certificates.load(_files(tls), name=config.node, now_s=now_s) if tls else None


class NodeTls:
    """The node's current TLS credentials. New files are used together or not at all.

    A rotation applies to the next handshake of a server, and to the next connection of a client.
    """

    def __init__(
        self, live: LiveConfig, identity: Identity, *, log: Logger, clock: Callable[[], float] = time.time
    ) -> None:
        """``identity`` is the content of the files at the start; ``clock`` returns seconds since 1970 UTC."""
        self._live = live
        self._log = log
        self._clock = clock
        self.identity = identity
        self.problem: Problem | None = None  # while the files are refused
        self._faults: list[str] = []  # why the current files are not used
        self._trusted_until_s: dict[bytes, float] = {}  # by certificate: until when it is trusted; 0 if it is not
        self._warned_s = float("-inf")  # when the expiry was last logged
        self._reconfigured = asyncio.Event()
        self._check_lock = asyncio.Lock()  # the result of an older check must not replace that of a newer one
        self.on_ca_removed: Callable[[], object] = lambda: None

    @property
    def _config(self) -> TlsConfig:
        return cast(TlsConfig, self._live.config.tls)

    # --- credentials ------------------------------------------------------------------------------------------------

    def server_credentials(self, *, mutual: bool) -> grpc.ServerCredentials:
        """Return the credentials for a port. With ``mutual`` callers need a certificate from a CA in the bundle."""
        used = self.identity

        def fetch() -> Any:  # called in gRPC's threads before each handshake; None means unchanged
            nonlocal used
            if self.identity is used:
                return None
            used = self.identity
            return _server_configuration(used)

        return grpc.dynamic_ssl_server_credentials(
            _server_configuration(used), fetch, require_client_authentication=mutual
        )

    def channel_credentials(self) -> grpc.ChannelCredentials:
        """Return the credentials for a new connection to another node's mutual port."""
        identity = self.identity
        return grpc.ssl_channel_credentials(identity.ca_pem, identity.key_pem, identity.certificate_pem)

    # --- callers ----------------------------------------------------------------------------------------------------

    def admit(self, context: Context) -> None:
        """Check that the certificate of a call's connection is still trusted. Raises Unauthorized.

        TLS checks a certificate only at the handshake, and a connection can outlive it. This also notes the call's
        port, so that a redirect to another node names the same kind of port.
        """
        pem = peer_pem(context.auth_context())
        by_mutual_port.set(bool(pem))  # only that port asks callers for a certificate
        if pem and not self.trusts(pem):
            raise Unauthorized("the certificate of this connection has expired, or its CA was removed from the bundle")

    def trusts(self, pem: bytes) -> bool:
        """Return whether a certificate (with its chain) is valid now and from a CA in the bundle."""
        now_s = self._clock()
        end_s = self._trusted_until_s.get(pem)
        if end_s is None:
            if len(self._trusted_until_s) >= KNOWN_PEERS:
                self._trusted_until_s.clear()
            end_s = self.identity.valid_until_s(pem, now_s=now_s)
            self._trusted_until_s[pem] = end_s
        return now_s < end_s

    # --- rotation ---------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Check the files regularly, and warn before the certificate expires, until cancelled."""
        while True:
            await self._check_files()
            self._log_expiry()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._config.poll_s):
                    await self._reconfigured.wait()
            self._reconfigured.clear()

    async def reload(self) -> None:
        """Read the files now, also if they have not changed."""
        self._warned_s = float("-inf")
        await self._check_files(requested=True)
        self._reconfigured.set()  # the interval of the checks may have changed

    async def _check_files(self, *, requested: bool = False) -> None:
        """Read the files, and use them if they are valid.

        The files may be in the middle of a replacement, so an error is logged only if the next check finds it again, or
        if ``requested``.
        """
        async with self._check_lock:
            try:
                identity = await asyncio.to_thread(self._read)
            except ConfigError as exc:
                if isinstance(exc, CertificateDateError) and await asyncio.to_thread(self._is_unchanged):
                    self._faults = []  # the certificate in use has expired, which _log_expiry() reports
                    self.problem = None
                    return
                if requested or exc.faults == self._faults:
                    for fault in exc.faults:
                        self._log.error("certificate_refused", f"{fault}; the node keeps its former certificate")
                    text = "its new TLS files were refused, so the former certificate and CAs still apply"
                    self.problem = refused_files(
                        Reason.CERTIFICATE_REFUSED,
                        text,
                        node=self._live.config.node,
                        errors=f"certificate refused: {exc.faults[0]}",
                    )
                self._faults = exc.faults
                return
            self._faults = []
            self.problem = None
            if identity != self.identity:
                self._use(identity)

    def problems(self) -> Iterator[Problem]:
        """Yield a problem for refused files, and one for a certificate that expires within tls.notice_days."""
        if self.problem is not None:
            yield self.problem
        if expiry_notice(self.identity.expires_s - self._clock(), self._config) is not None:
            yield certificate_expiry(f"certificate {self._expiry_text()}", expires_ms=self.identity.expires_ms)

    def _read(self) -> Identity:
        return certificates.load(_files(self._config), name=self._live.config.node, now_s=self._clock())

    def _is_unchanged(self) -> bool:
        """Return whether the files still contain what the node uses."""
        files = _files(self._config)
        with suppress(OSError):
            contents = [Path(path).read_bytes() for path in (files.certificate, files.key, files.ca)]
            return tuple(contents) == self.identity.file_contents
        return False

    def _use(self, identity: Identity) -> None:
        """Put new files into use. Callers' certificates must then be verified again, with the new CAs.

        If a CA is gone, ``on_ca_removed`` lets daemon/node.py end the connections that relied on it.
        """
        former = self.identity
        self.identity = identity
        self._warned_s = float("-inf")
        self._trusted_until_s.clear()
        cas = "1 CA" if len(identity.cas) == 1 else f"{len(identity.cas)} CAs"
        self._log.info(
            "certificate_reloaded", f"valid until {certificates.day(identity.expires_s)}, {cas} in the bundle"
        )
        if set(former.cas) - set(identity.cas):
            self.on_ca_removed()

    # --- expiry -----------------------------------------------------------------------------------------------------

    def _log_expiry(self) -> None:
        now_s = self._clock()
        notice = expiry_notice(self.identity.expires_s - now_s, self._config)
        if notice is not None and now_s - self._warned_s >= notice.every_s:
            self._warned_s = now_s
            text = f"{self._config.certificate}: {self._expiry_text()}; renew it and replace the file"
            if notice.level == "info":
                self._log.info("certificate_expiry", text)
            elif notice.level == "warning":
                self._log.warning("certificate_expiry", text)
            else:
                self._log.error("certificate_expiry", text)

    def _expiry_text(self) -> str:
        left_s = self.identity.expires_s - self._clock()
        when = certificates.day(self.identity.expires_s)
        return f"expired on {when}" if left_s <= 0 else f"expires in {left_s / DAY_S:.1f} days, on {when}"


def expiry_notice(left_s: float, config: TlsConfig) -> ExpiryNotice | None:
    """Return how to log that a certificate expires in ``left_s``; None if it is too early for that."""
    if left_s <= 0:
        return ExpiryNotice("error", EXPIRED_EVERY_S)
    if left_s <= config.warn_days * DAY_S:
        return ExpiryNotice("warning", WARN_EVERY_S)
    if left_s <= config.notice_days * DAY_S:
        return ExpiryNotice("info", NOTICE_EVERY_S)
    return None


def node_names(context: Context) -> frozenset[str]:
    """Return the DNS names (SAN) of the caller's certificate; none without one, or if it is only valid for clients.

    They show whether a caller really is the node that its request names.
    """
    return certificates.names_in(peer_pem(context.auth_context()), of_server=True)


def _server_configuration(identity: Identity) -> grpc.ServerCertificateConfiguration:
    return grpc.ssl_server_certificate_configuration([(identity.key_pem, identity.certificate_pem)], identity.ca_pem)


def _files(config: TlsConfig) -> Files:
    return Files(config.certificate, config.key_file, config.ca)
