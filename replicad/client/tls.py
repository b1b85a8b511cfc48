"""The client's TLS files. They are read again when they change, so a renewed certificate needs no new client."""

from __future__ import annotations

import ssl
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import grpc

from replicad.errors import ConfigError, KeyFileError
from replicad.security.key_files import CERTIFICATES_BYTES, read_file

CHECK_INTERVAL_S = 1.0  # between two checks of the files

Pem = tuple[bytes, bytes, bytes]  # CA bundle, certificate, key


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """PEM files. ``certificate`` and ``key`` are both set or both "". Without them the client uses a token."""

    ca: str  # CA bundle that the nodes' certificates are checked with
    certificate: str = ""
    key: str = ""


class ClientTls:
    """The gRPC credentials of a client. Invalid or mismatched new files do not replace the old ones."""

    def __init__(self, files: TlsFiles) -> None:
        """Read the files. Raises ConfigError."""
        self._files = files
        self._signature = self._stat_files()
        self._checked_at = time.monotonic()
        self._use(_read(files))

    def __getstate__(self) -> tuple[TlsFiles, Pem]:
        """Pickle what was read, for the helper process: the program may have given up its right to read the files."""
        return self._files, self._pem

    def __setstate__(self, state: tuple[TlsFiles, Pem]) -> None:
        self._files, pem = state
        self._use(pem)

    def _use(self, pem: Pem) -> None:
        self._pem = ca, certificate, key = pem
        self.credentials = grpc.ssl_channel_credentials(ca, key or None, certificate or None)

    @property
    def shows_certificate(self) -> bool:
        return bool(self._files.certificate)

    def renewed(self) -> bool:
        """Read the files again if they have changed. Return whether ``credentials`` are new."""
        now = time.monotonic()
        if now - self._checked_at < CHECK_INTERVAL_S:
            return False
        self._checked_at = now
        signature = self._stat_files()
        if signature == self._signature:
            return False
        try:
            self._use(_read(self._files))
        except ConfigError:  # perhaps only some of the files are written yet: try again at the next check
            return False
        self._signature = signature
        return True

    def _stat_files(self) -> tuple[tuple[int, int, int] | None, ...]:
        files = self._files
        return tuple(_stat(path) for path in (files.ca, files.certificate, files.key) if path)


def _stat(path: str) -> tuple[int, int, int] | None:
    try:
        found = Path(path).stat()
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns


def _read(files: TlsFiles) -> Pem:
    if not files.certificate:
        with suppress(KeyFileError, OSError, ValueError):  # load_client() reports what is wrong
            _, ca = read_file(Path(files.ca), "file", at_most=CERTIFICATES_BYTES, if_missing="", if_denied="")
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=ca.decode("ascii"))
            return ca, b"", b""
    from replicad.security import certificates  # noqa: PLC0415 - its import takes 50 ms

    return certificates.load_client(files.ca, files.certificate, files.key, now_s=time.time())
