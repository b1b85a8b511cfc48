"""The client's TLS files, which are reloaded on change so that a running client picks up renewed certificates."""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import grpc

from replicad.errors import ConfigError, KeyFileError
from replicad.security.key_files import CERTIFICATES_BYTES, read_file

CHECK_INTERVAL_S = 1.0  # minimum interval between checks for changes
REREAD_INTERVAL_S = 60.0  # reload even unchanged files, because the set of applicable CAs depends on the time


class Pem(NamedTuple):
    """The contents of the TLS files."""

    ca: bytes
    certificate: bytes = b""  # certificate and key are empty without a client certificate
    key: bytes = b""


class _FileVersion(NamedTuple):
    """The metadata used to detect that a file was modified or replaced."""

    inode: int
    size: int
    modified_ns: int


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The paths of a client's PEM files. ``certificate`` and ``key`` are either both set or both empty.

    They are empty if the client authenticates with a token.
    """

    ca: str  # the CA bundle for verifying node certificates
    certificate: str = ""
    key: str = ""


class ClientTls:
    """A client's gRPC TLS credentials.

    If the TLS files are replaced with invalid or mismatched ones, the previous credentials remain in use.
    """

    def __init__(
        self, files: TlsFiles, *, check_interval_s: float = CHECK_INTERVAL_S, clock: Callable[[], float] = time.time
    ) -> None:
        """Read the files. Raises ConfigError."""
        self._files = files
        self._check_interval_s = check_interval_s
        self._versions = self._stat_files()
        self._checked_at = time.monotonic()
        self._clock = clock
        self._read_at_s = clock()
        self._use(_read(files, self._read_at_s))

    def __getstate__(self) -> tuple[TlsFiles, Pem]:
        """Pickle the contents of the TLS files for the helper process.

        The paths alone are not enough: if the program has dropped privileges, the helper may be unable to read the
        files.
        """
        return self._files, self._pem

    def __setstate__(self, state: tuple[TlsFiles, Pem]) -> None:
        self._files, pem = state
        self._use(pem)

    def _use(self, pem: Pem) -> None:
        from replicad.security.gateway_name import excluding_gateways  # noqa: PLC0415 - only TLS needs its parser

        self._pem = pem
        self.credentials = grpc.ssl_channel_credentials(
            excluding_gateways(pem.ca), pem.key or None, pem.certificate or None
        )

    @property
    def shows_certificate(self) -> bool:
        return bool(self._files.certificate)

    def reload_if_changed(self) -> bool:
        """Reload the files if they have changed. Return whether ``credentials`` was replaced."""
        now = time.monotonic()
        if now - self._checked_at < self._check_interval_s:
            return False
        self._checked_at = now
        versions = self._stat_files()
        now_s = self._clock()
        is_unchanged = versions == self._versions
        if is_unchanged and abs(now_s - self._read_at_s) < REREAD_INTERVAL_S:
            return False
        self._read_at_s = now_s
        try:
            pem = _read(self._files, now_s)
        except ConfigError:  # the files may be only partly updated; retry at the next check
            return False
        if is_unchanged and pem == self._pem:
            return False
        self._use(pem)
        self._versions = versions
        return True

    def _stat_files(self) -> tuple[_FileVersion | None, ...]:
        files = self._files
        return tuple(_stat(path) for path in (files.ca, files.certificate, files.key) if path)


def _stat(path: str) -> _FileVersion | None:
    try:
        info = Path(path).stat()
    except OSError:
        return None
    return _FileVersion(info.st_ino, info.st_size, info.st_mtime_ns)


def _read(files: TlsFiles, now_s: float) -> Pem:
    """Read and validate the files. Raises ConfigError."""
    if not files.certificate:
        # The standard library can validate a CA bundle, which avoids the slow import below.
        with suppress(KeyFileError, OSError, ValueError):  # load_client() reports what is wrong
            _, ca = read_file(Path(files.ca), "file", at_most=CERTIFICATES_BYTES, if_missing="", if_denied="")
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=ca.decode("ascii"))
            return Pem(_handshake_bundle(ca, now_s))
    from replicad.security import certificates  # noqa: PLC0415 - takes 50 ms to import

    ca, certificate, key = certificates.load_client(files.ca, files.certificate, files.key, now_s=now_s)
    return Pem(ca, certificate, key)


def _handshake_bundle(ca: bytes, now_s: float) -> bytes:
    """Remove outdated CA certificates from a bundle. The bundle must already have been validated by OpenSSL."""
    if ca.count(b"-----BEGIN") > 1:
        from replicad.security import certificates  # noqa: PLC0415 - takes 50 ms to import

        with suppress(ValueError):  # our parser is stricter than OpenSSL's
            return certificates.handshake_bundle(ca, now_s=now_s)
    return ca
