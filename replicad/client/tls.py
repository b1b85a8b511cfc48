"""The client's TLS files. They are read again when they change, so a renewed certificate needs no new client."""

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

CHECK_INTERVAL_S = 1.0  # between two checks of the files
REREAD_INTERVAL_S = 60.0  # even if the files are unchanged, because which of their CAs apply depends on the time


class Pem(NamedTuple):
    """The contents of the files."""

    ca: bytes
    certificate: bytes = b""  # empty, like the key, if the client has none
    key: bytes = b""


class _FileVersion(NamedTuple):
    """What changes when a file is written or replaced."""

    inode: int
    size: int
    modified_ns: int


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """PEM files. ``certificate`` and ``key`` are both set or both "". Without them the client uses a token."""

    ca: str  # CA bundle that the nodes' certificates are checked with
    certificate: str = ""
    key: str = ""


class ClientTls:
    """The gRPC credentials of a client. Invalid or mismatched new files do not replace the old ones."""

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
        """Pickle what was read, for the helper process: the program may have given up its right to read the files."""
        return self._files, self._pem

    def __setstate__(self, state: tuple[TlsFiles, Pem]) -> None:
        self._files, pem = state
        self._use(pem)

    def _use(self, pem: Pem) -> None:
        self._pem = pem
        self.credentials = grpc.ssl_channel_credentials(pem.ca, pem.key or None, pem.certificate or None)

    @property
    def shows_certificate(self) -> bool:
        return bool(self._files.certificate)

    def reload_if_changed(self) -> bool:
        """Read the files again if they have changed. Return whether ``credentials`` are new."""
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
        except ConfigError:  # perhaps only some of the files are written yet: try again at the next check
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
    """Read and check the files. Raises ConfigError."""
    if not files.certificate:
        # The standard library can check a CA bundle, which saves the slow import below.
        with suppress(KeyFileError, OSError, ValueError):  # load_client() reports what is wrong
            _, ca = read_file(Path(files.ca), "file", at_most=CERTIFICATES_BYTES, if_missing="", if_denied="")
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=ca.decode("ascii"))
            return Pem(_handshake_bundle(ca, now_s))
    from replicad.security import certificates  # noqa: PLC0415 - its import takes 50 ms

    ca, certificate, key = certificates.load_client(files.ca, files.certificate, files.key, now_s=now_s)
    return Pem(ca, certificate, key)


def _handshake_bundle(ca: bytes, now_s: float) -> bytes:
    """Remove the outdated CAs from a bundle that OpenSSL has accepted."""
    if ca.count(b"-----BEGIN") > 1:
        from replicad.security import certificates  # noqa: PLC0415 - its import takes 50 ms

        with suppress(ValueError):  # our parser is stricter than OpenSSL's
            return certificates.handshake_bundle(ca, now_s=now_s)
    return ca
