"""Manage the node's TLS credentials for incoming and outgoing connections, reloading them when the files change.

This module also closes connections that the current CA bundle no longer trusts and warns before the certificate expires
(docs/internals/adr/0017 and docs/internals/adr/0070).

An ``Identity`` holds the contents of three files: the certificate, the private key and the CA bundle.
:mod:`replicad.security.certificates` checks that they are consistent. A node listens on two ports: the mutual TLS port
requires a client certificate, and the other is for token authentication.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, cast

import grpc

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.config.model import Tls as TlsConfig
from replicad.core.health import Problem, Reason, rejected_files
from replicad.errors import HOW_TO_RENEW, CertificateDateError, ConfigError, Unauthorized
from replicad.process.logger import Logger
from replicad.security import certificates
from replicad.security.certificates import Files, Identity
from replicad.server.transport.access import Context, peer_pem
from replicad.server.transport.addresses import by_mutual_port
from replicad.text.units import DAY_S
from replicad.wire.problems import certificate_expiry

KNOWN_PEERS = 256  # cached certificates, cleared on rotation; 2 KiB each, or 100 KiB with a padded chain

# Certificate expiry is logged more frequently as it approaches.
NOTICE_EVERY_S = 24 * 3600.0
WARN_EVERY_S = 6 * 3600.0
EXPIRED_EVERY_S = 3600.0


class ExpiryNotice(NamedTuple):
    """The log level and repeat interval for certificate expiry messages."""

    level: str
    every_s: float


def load(config: Config, *, now_s: float) -> Identity | None:
    """Load and validate the TLS files, or return None if TLS is disabled. Raises ConfigError listing all errors."""
    if config.tls is None:
        return None
    return certificates.load(_files(config.tls), name=config.node, now_s=now_s, revoked=config.revoked_tls_keys)


def check_peer(pem: bytes, name: str, revoked: Container[str]) -> None:
    """Raise ConnectionError unless a certificate that TLS has verified is node ``name``'s, and is not revoked."""
    if certificates.key_fingerprint_in(pem) in revoked:
        raise ConnectionError("its TLS key is listed in revoked_tls_keys; shut that host down, or issue it a new key")
    # A gateway's certificate is valid only for servers, but may contain the name of the node on the same host.
    has_name = name in certificates.names_in(pem, of_server=True)
    if not has_name or not certificates.may_connect(certificates.parse_certificates(pem)[0]):
        raise ConnectionError(f"its certificate is not for node {name}")


class NodeTls:
    """The node's current TLS credentials. The certificate, key and CA bundle are always reloaded as a unit.

    New credentials take effect for the next incoming handshake and the next outgoing connection.
    """

    def __init__(
        self, live: LiveConfig, identity: Identity, *, log: Logger, clock: Callable[[], float] = time.time
    ) -> None:
        """Start with ``identity``, the credentials loaded at startup. ``clock`` returns the Unix time in seconds."""
        self._live = live
        self._log = log
        self._clock = clock
        self.identity = identity
        self.problem: Problem | None = None  # set while the files on disk are rejected
        self._faults: list[str] = []  # why the files on disk are not in use
        self._trusted_until_s: dict[bytes, float] = {}  # trust expiry by certificate; 0 if untrusted
        self._warned_s = float("-inf")  # when the expiry was last logged
        self._reconfigured = asyncio.Event()
        self._check_lock = asyncio.Lock()  # keeps an older check from overwriting a newer result
        #: Increases when the credentials or the revoked keys change. Older connections must not be reused.
        self.generation = 0
        self.revoked_keys = frozenset(live.config.revoked_tls_keys)
        self.on_trust_withdrawn: Callable[[str], object] = lambda _reason: None
        live.on_replaced(self._read_revoked_keys)

    @property
    def _config(self) -> TlsConfig:
        return cast(TlsConfig, self._live.config.tls)

    # --- credentials ------------------------------------------------------------------------------------------------

    def server_credentials(self, *, mutual: bool) -> grpc.ServerCredentials:
        """Return a port's credentials. If ``mutual`` is set, clients must present a certificate from a trusted CA."""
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

    def channel_credentials(self, *, pinned: bytes = b"") -> grpc.ChannelCredentials:
        """Return the credentials for a new connection to another node's mutual TLS port.

        If ``pinned`` is a PEM certificate, the other node must present exactly that certificate.
        """
        identity = self.identity
        return grpc.ssl_channel_credentials(pinned or identity.ca_pem, identity.key_pem, identity.certificate_pem)

    # --- callers ----------------------------------------------------------------------------------------------------

    def admit(self, context: Context) -> None:
        """Check that the connection's client certificate is still trusted. Raises Unauthorized.

        This is necessary because TLS verifies certificates only during the handshake, and a connection can outlive its
        certificate.

        The method also records whether the RPC arrived on the mutual TLS port, so that any redirect points to the
        matching port on the other node.
        """
        pem = peer_pem(context.auth_context())
        by_mutual_port.set(bool(pem))  # only the mutual TLS port requests a client certificate
        if pem and not self.trusts(pem):
            raise Unauthorized("this connection's certificate has expired, or its CA was removed from the CA bundle")

    def trusts(self, pem: bytes) -> bool:
        """Return whether a certificate chain is currently valid and issued by a CA in the bundle."""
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
        """Watch the TLS files for changes and warn before the certificate expires. Runs until canceled."""
        while True:
            await self._check_files()
            self._log_expiry()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._config.poll_s):
                    await self._reconfigured.wait()
            self._reconfigured.clear()

    async def reload(self) -> None:
        """Reload the files immediately, even if they have not changed."""
        self._warned_s = float("-inf")
        await self._check_files(requested=True)
        self._reconfigured.set()  # the polling interval may have changed

    async def _check_files(self, *, requested: bool = False) -> None:
        """Read the TLS files and start using them if they are valid.

        The files can be briefly inconsistent while they are being replaced, so an error is normally logged only if two
        consecutive checks find it. If ``requested`` is set, errors are logged immediately.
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
                        self._log.error("certificate_refused", f"{fault}; keeping the previous certificate")
                    text = "the new TLS files were rejected, so the previous certificate and CAs are still in use"
                    self.problem = rejected_files(
                        Reason.CERTIFICATE_REFUSED,
                        text,
                        node=self._live.config.node,
                        errors=f"certificate rejected: {exc.faults[0]}",
                    )
                self._faults = exc.faults
                return
            self._faults = []
            self.problem = None
            if identity != self.identity:
                self._use(identity)

    def problems(self) -> Iterator[Problem]:
        """Yield a problem if new TLS files were rejected, and one if the certificate or its CA needs renewal."""
        if self.problem is not None:
            yield self.problem
        if needs_renewal(self.identity, self._config, now_s=self._clock()):
            yield certificate_expiry(f"certificate {self._expiry_text()}", expires_ms=self.identity.expires_ms)

    def _read(self) -> Identity:
        return cast(Identity, load(self._live.config, now_s=self._clock()))

    def check_revocations(self, config: Config) -> None:
        """Raise ConfigError if reloading ``config`` would leave this node with a revoked key.

        The same mistake on every node would otherwise stop the cluster.
        """
        if certificates.key_fingerprint_in(self.identity.certificate_pem) in config.revoked_tls_keys:
            load(config, now_s=self._clock())  # succeeds only if a new key is ready for use

    def _read_revoked_keys(self) -> None:
        former = self.revoked_keys
        self.revoked_keys = frozenset(self._live.config.revoked_tls_keys)
        if self.revoked_keys - former:
            self.generation += 1
            self.on_trust_withdrawn("a TLS key was revoked")

    def _is_unchanged(self) -> bool:
        """Return whether the files on disk match the credentials in use."""
        files = _files(self._config)
        with suppress(OSError):
            contents = [Path(path).read_bytes() for path in (files.certificate, files.key, files.ca)]
            return tuple(contents) == self.identity.file_contents
        return False

    def _use(self, identity: Identity) -> None:
        """Switch to new credentials and force client certificates to be reverified against the new CAs.

        If a CA was removed, ``on_trust_withdrawn`` lets server/daemon/node.py close the connections that relied on it.
        """
        former = self.identity
        self.identity = identity
        self.generation += 1
        self._warned_s = float("-inf")
        self._trusted_until_s.clear()
        cas = "1 CA" if len(identity.cas) == 1 else f"{len(identity.cas)} CAs"
        self._log.info(
            "certificate_reloaded", f"valid until {certificates.day(identity.expires_s)}, {cas} in the bundle"
        )
        if set(former.cas) - set(identity.cas):
            self.on_trust_withdrawn("a CA was removed")

    # --- expiry -----------------------------------------------------------------------------------------------------

    def _log_expiry(self) -> None:
        now_s = self._clock()
        notice = expiry_notice(self.identity.expires_s - now_s, self._config)
        if notice is not None and now_s - self._warned_s >= notice.every_s:
            self._warned_s = now_s
            text = f"{self._config.certificate}: {self._expiry_text()}; renew it {HOW_TO_RENEW}"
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


def needs_renewal(identity: Identity, config: TlsConfig, *, now_s: float) -> bool:
    """Return whether the certificate or its CA expires within tls.notice_days, and should have been renewed by now."""
    return now_s >= identity.renew_by_s and expiry_notice(identity.expires_s - now_s, config) is not None


def expiry_notice(left_s: float, config: TlsConfig) -> ExpiryNotice | None:
    """Return the log level and interval for expiry notices, or None if it is too early to log one.

    ``left_s`` is the number of seconds until the certificate expires.
    """
    if left_s <= 0:
        return ExpiryNotice("error", EXPIRED_EVERY_S)
    if left_s <= config.warn_days * DAY_S:
        return ExpiryNotice("warning", WARN_EVERY_S)
    if left_s <= config.notice_days * DAY_S:
        return ExpiryNotice("info", NOTICE_EVERY_S)
    return None


def node_names(context: Context) -> frozenset[str]:
    """Return the DNS names (SANs) in the caller's certificate, used to verify which node the caller is.

    Return an empty set if the caller presented no certificate or one that is valid only for clients.
    """
    return certificates.names_in(peer_pem(context.auth_context()), of_server=True)


def _server_configuration(identity: Identity) -> grpc.ServerCertificateConfiguration:
    return grpc.ssl_server_certificate_configuration([(identity.key_pem, identity.certificate_pem)], identity.ca_pem)


def _files(config: TlsConfig) -> Files:
    return Files(config.certificate, config.key_file, config.ca)
