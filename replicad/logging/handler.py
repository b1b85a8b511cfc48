"""The logging handler."""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from replicad.client import Client, Encryption, NewMessage, availability, sync
from replicad.client.ids import PROCESS_IDS
from replicad.client.post.messages import headers_bytes
from replicad.files import sync_directory
from replicad.logging import sender
from replicad.logging.spool import Spool
from replicad.net import forking

CLOSE_TIMEOUT_S = 2.0  # how long close() waits; this can delay a program's exit
EXCERPT_LENGTH = 200  # of a lost record, in the report

_OWN_LOGGERS = (availability.LOGGER_NAME, sender.LOGGER_NAME)
_OWN_THREADS = (sync.THREAD_NAME, sender.THREAD_NAME)


class AuditHandler(logging.Handler):
    """Posts log records to a replicad cluster. Threads and forked processes can share a handler.

    >>> logging.getLogger("audit").addHandler(AuditHandler(spool="/var/lib/shop/audit"))

    The payload is the formatted record. The headers ``logger``, ``level`` and ``time`` (of the logging call, in RFC
    3339) are added. Records of the client library itself are not posted.

    **Parameters:**

    * **spool** - A directory on a local disk; it is created if it is missing. A record is on that disk when the logging
      call returns, and a thread posts it. The thread also posts the records that ended processes left there.
    * **max_bytes** - The size limit of this process's file in the spool.
    * **strict** - The logging call posts the record itself, waits, and raises the errors of :meth:`Client.post`.
    * **headers** - More headers for each record.
    * **level** - The lowest level of the records to post.

    The other parameters are those of :class:`Client`.

    A record is dropped if the spool file or the disk is full, or if it is too large for the cluster. ``dropped`` counts
    these records in each process, and ``handleError`` is called for each. It is also called, once, if the cluster
    refuses all posts, for example for a wrong token; those records stay in the spool.

    Raises ValueError without ``spool`` or ``strict``, OSError if the directory can't be created, BadRequest for invalid
    headers, and the errors of :class:`Client`.
    """

    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        spool: str | Path | None = None,
        max_bytes: int = 64 << 20,
        strict: bool = False,
        headers: Mapping[str, str] | None = None,
        level: int | str = logging.NOTSET,
        token: str | None = None,
        timeout_s: float = 10.0,
        write_concern: str | int | None = None,
        ca: str | Path | None = None,
        certificate: str | Path | None = None,
        key: str | Path | None = None,
        encryption: Encryption | None = None,
    ) -> None:
        if not spool and not strict:
            raise ValueError("records have nowhere to wait for the cluster; give spool=DIRECTORY or strict=True")
        if max_bytes <= 0:
            raise ValueError(f"max_bytes is {max_bytes}; give a positive number of bytes")
        self._strict, self._max_bytes, self._headers = strict, max_bytes, dict(headers or {})
        headers_bytes(self._headers)
        self._new_client = partial(
            Client,
            addresses,
            token=token,
            timeout_s=timeout_s,
            write_concern=write_concern,
            ca=ca,
            certificate=certificate,
            key=key,
            encryption=encryption,
        )
        self._client: Client | None = self._new_client()  # None after close()
        self._directory = _make_directory(Path(spool).absolute()) if spool else None
        super().__init__(level)
        self._reset()
        forking.reset_in_child(self, AuditHandler._reset)
        if self._directory is not None:
            self._open_sender(self._directory).wake()

    def _reset(self) -> None:
        """Start without a spool file and a thread. In a forked child, the existing ones belong to the parent."""
        self.dropped = 0
        self._sender: sender.Sender | None = None
        self._lock = threading.RLock()  # not the lock of logging.Handler, which logging holds while it calls close()

    def handle(self, record: logging.LogRecord) -> bool:
        """Filter and emit the record, without a lock: the strict calls of several threads wait together."""
        if record.name in _OWN_LOGGERS or (record.threadName or _thread_name()) in _OWN_THREADS:
            return False  # posting it could cause the next one, or wait for the thread that logs it
        passed = self.filter(record)
        if passed:
            self.emit(passed if isinstance(passed, logging.LogRecord) else record)
        return bool(passed)

    def emit(self, record: logging.LogRecord) -> None:
        """Write the record to the spool or, if the handler is strict, post it."""
        if self._strict or self._directory is None:
            message = self._message(record)
            self._open_client().post(message.payload, id=message.id, headers=message.headers)
            return
        try:
            message = self._message(record)
            with self._lock:
                current = self._open_sender(self._directory)
                try:
                    current.spool.append(message)
                finally:
                    current.wake()
        except Exception:
            self._drop(record)

    def close(self) -> None:
        """Post what is in the spool, but wait at most 2 s. A later record opens the handler again."""
        with self._lock:
            current, client, self._sender, self._client = self._sender, self._client, None, None
        if current is not None:
            current.stop(CLOSE_TIMEOUT_S)  # it closes the client
        elif client is not None:
            # In a thread: logging.config holds a lock here that the client's thread needs to log.
            with suppress(RuntimeError):  # no thread can start now
                threading.Thread(target=client.close, name=sender.THREAD_NAME, daemon=True).start()
        super().close()

    def _message(self, record: logging.LogRecord) -> NewMessage:
        time = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="microseconds")
        headers = {**self._headers, "logger": record.name, "level": record.levelname, "time": time}
        headers_bytes(headers)  # an entry that no client can post would block the spool
        payload = self.format(record).encode(errors="backslashreplace").decode()  # file names can have surrogates
        return NewMessage(payload, PROCESS_IDS.one(), headers)

    def _open_client(self) -> Client:
        with self._lock:
            self._client = self._client or self._new_client()
            return self._client

    def _open_sender(self, directory: Path) -> sender.Sender:
        self._sender = self._sender or sender.Sender(
            Spool(directory, self._max_bytes),
            self._open_client(),
            lost=lambda text: self._drop(_report(text)),
            stalled=lambda text: self.handleError(_report(text)),
        )
        return self._sender

    def _drop(self, record: logging.LogRecord) -> None:
        with self._lock:
            self.dropped += 1
        self.handleError(record)


def _thread_name() -> str:
    return threading.current_thread().name


def _report(text: str) -> logging.LogRecord:
    """Return a record for ``handleError`` if the original one no longer exists."""
    return logging.makeLogRecord({"name": __package__, "msg": text[:EXCERPT_LENGTH]})


def _make_directory(directory: Path) -> Path:
    """Create the directory and its parents if they are missing, and return it. Raises OSError."""
    if not directory.is_dir():
        _make_directory(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)
        sync_directory(directory.parent)
    return directory
