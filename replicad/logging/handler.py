"""The logging handler.

A log record passes through three threads on its way to the cluster:

1. The calling thread formats it, queues a job and waits for the job to finish.
2. The job thread (:mod:`replicad.logging.jobs`) appends it to the spool on the local disk.
3. The sender thread (:mod:`replicad.logging.sender`) reads the spool and posts its entries.

A strict handler bypasses the spool and posts from within the logging call.

Logging calls can come from anywhere: a signal handler, ``__del__``, a greenlet or another logging call. They therefore
take no locks, and every wait has a timeout. The garbage collector can even trigger a logging call in one of this
library's threads (``threads.is_own()``). Such a call must not wait at all, because it could be waiting for the very
thread that it interrupted.
"""

from __future__ import annotations

import atexit
import logging
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from weakref import WeakSet

from replicad.client import Client, Encryption, availability, os_fork, threads
from replicad.client.encryption import encrypt_local
from replicad.client.ids import PROCESS_IDS
from replicad.client.post.messages import headers_bytes
from replicad.client.settings import client_stream
from replicad.client.sync import post_within
from replicad.client.types import StreamChoice
from replicad.errors import SpoolError, TooLarge
from replicad.files import is_dir, sync_directory
from replicad.log.streams import id_in_stream
from replicad.logging.extras import deliver, message_of
from replicad.logging.jobs import Jobs
from replicad.logging.sender import Sender
from replicad.logging.spool import LogMessage, Spool
from replicad.text.units import DAY_S

LOGGER_NAME = "replicad.logging"
EXCERPT_LENGTH = 200  # how much of a lost record to include in the error report

_OWN_LOGGERS = (availability.LOGGER_NAME, LOGGER_NAME)
_LIBRARIES = ("asyncio", "concurrent", "grpc")  # these log from the client's threads

_logger = logging.getLogger(LOGGER_NAME)
_handlers: WeakSet[AuditHandler] = WeakSet()


@dataclass(frozen=True)
class HandlerLimits:
    """A handler's timeouts and memory limits. Not part of the public API."""

    close_timeout_s: float = 2.0  # how long close() waits; this can delay a program's exit
    disk_timeout_s: float = 2.0  # how long a logging call waits for a spool write
    max_waiting: int = 10_000  # records buffered in memory while the disk is unresponsive
    strict_grace_s: float = 2.0  # extra time for the client to report that a strict post timed out
    search_interval_s: float = 5.0  # interval between checks for orphaned spool files


class AuditHandler(logging.Handler):
    """Posts log records to a replicad cluster. A handler can be shared by threads and forked processes.

    The payload is the formatted record. With ``extra``, it is a JSON object that contains the formatted record as
    ``message``, plus the extras. The handler adds ``logger``, ``level`` and ``time`` headers, where ``time`` is the
    time of the logging call in RFC 3339 format. The client library's own log records are not posted.

    A logging call waits at most 2 s for the disk. While the disk is unresponsive, up to 10,000 records are buffered in
    memory.

    A record is dropped if the spool file or disk is full, or if the record is too large for the cluster.
    ``handleError`` is called for each dropped record. It is also called once if the cluster rejects all posts, for
    example because the token is invalid; in that case the records stay in the spool.

    Attributes:
        dropped: The number of records that this process has dropped.

    Example:
        >>> import logging
        >>> handler = AuditHandler(spool="audit-spool")
        >>> audit = logging.getLogger("shop.audit")
        >>> audit.addHandler(handler)
        >>> audit.warning("order cancelled", extra={"actor": "anna"})
        >>> with Client() as client:
        ...     print(next(client.tail(headers={"logger": "shop.audit"})).json())
        {'message': 'order cancelled', 'actor': 'anna'}
        >>> handler.close()
    """

    _limits = HandlerLimits()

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
        stream: StreamChoice = None,
        timeout_s: float = 10.0,
        write_concern: str | int | None = None,
        ca: str | Path | None = None,
        certificate: str | Path | None = None,
        key: str | Path | None = None,
        encryption: Encryption | None = None,
    ) -> None:
        """Create the handler without waiting for the cluster.

        Args:
            addresses: HOST:PORT of one or more nodes; see :class:`replicad.client.Client`.
            spool: A directory on a local disk, created if necessary. Records are written there before the logging call
                returns and are posted by a background thread, which also posts records left by exited processes.
            max_bytes: The maximum size of this process's spool file.
            strict: Post synchronously in the logging call, and propagate errors from ``Client.post``.
            headers: Additional headers for every record.
            level: The minimum log level to post.
            token: A token with the ``writer`` role. Default: AUTH_TOKEN.
            stream: The replicad stream to post to, or False for none. Default: REPLICAD_STREAM, if set.
            timeout_s: The timeout for each post in seconds, including retries.
            write_concern: A number of nodes, "majority" or "all". Default: the server's setting.
            ca: A PEM file containing the nodes' CA certificates. Enables TLS. Default: REPLICAD_CA.
            certificate: A PEM client certificate file to use instead of a token. Default: REPLICAD_CERTIFICATE.
            key: A PEM file containing the certificate's private key. Default: REPLICAD_KEY.
            encryption: Keys for end-to-end payload encryption. They also encrypt the spool.

        Raises:
            ValueError: Neither ``spool`` nor ``strict`` is specified, or another argument is invalid.
            OSError: The spool directory cannot be created.
            BadRequest: The headers or the write concern are invalid.
            ConfigError: The TLS files are unusable.
        """
        if not spool and not strict:
            raise ValueError(
                "no spool is configured to buffer records; pass spool=DIRECTORY, or pass strict=True to post records "
                "synchronously"
            )
        if max_bytes <= 0:
            raise ValueError(f"max_bytes must be positive, not {max_bytes}")
        self._strict = strict
        self._stream = client_stream(stream)
        self._max_bytes = max_bytes
        self._encryption = encryption
        if encryption is not None:
            encrypt_local(encryption, b"")  # the first use imports modules, which fails at interpreter shutdown
        self._headers = dict(headers or {})
        headers_bytes(self._headers)  # validation only
        self._new_client = partial(
            Client,
            addresses,
            token=token,
            stream=False,  # spooled IDs already include their stream, regardless of which process posts them
            timeout_s=timeout_s,
            write_concern=write_concern,
            ca=ca,
            certificate=certificate,
            key=key,
            encryption=encryption,
        )
        # A list so that _open_client() needs no lock. Only the first element is used. Empty after close().
        self._clients = [self._new_client()]
        # A timeout of a day or more, including math.inf, is treated as unlimited.
        self._strict_wait_s = timeout_s + self._limits.strict_grace_s if timeout_s < DAY_S else None
        self._directory = _make_directory(Path(spool).absolute()) if spool else None
        super().__init__(level)
        self._reset()
        os_fork.reset_in_child(self, AuditHandler._reset)
        _handlers.add(self)
        if self._directory is not None:
            self._open_sender(self._directory).wake()  # post any records left by exited processes

    def _reset(self) -> None:
        """Initialize the per-process state.

        This is repeated after a fork, because the child must not use its parent's spool file or threads.
        """
        self.dropped = 0
        self._sender: Sender | None = None  # modified only by jobs
        self._jobs = Jobs()
        self._closings: list[threads.Flag] = []  # one flag per close() that is running in the background
        self._reporting: set[int] = set()  # threads currently inside handleError
        self._disk_hangs = False  # a write timed out; logging calls stop waiting until it completes
        self._is_exiting = False  # closed at program exit, although other code may still log
        self._has_left_records = False  # already warned about records left in the spool

    def handle(self, record: logging.LogRecord) -> bool:
        """Filter and emit the record. Unlike the base class, this does not take a lock.

        Returns:
            Whether the record passed the filters.
        """
        is_in_our_thread = threads.is_own() or threads.is_own(record.thread)
        is_caused_by_us = is_in_our_thread and str(record.name).partition(".")[0] in _LIBRARIES
        if record.name in _OWN_LOGGERS or is_caused_by_us:
            return False  # posting it could cause a feedback loop
        passed = self.filter(record)
        if passed:
            # Since Python 3.12, a filter can return a replacement record.
            self.emit(passed if isinstance(passed, logging.LogRecord) else record)
        return bool(passed)

    def emit(self, record: logging.LogRecord) -> None:
        """Write the record to the spool or, if the handler is strict, post it.

        Raises:
            ServiceError: The handler is strict and the post failed.
        """
        entry = _Entry(record, is_report=threads.current_id() in self._reporting)
        if not self._strict and self._directory is not None:
            self._run_or_drop(entry, partial(self._spool, self._directory, entry))
        elif threads.is_own():  # triggered by the garbage collector in a thread that the post depends on
            work = partial(self._run_or_drop, entry, partial(self._post, self._message(record)))
            if not threads.start(work):
                self._drop(entry, "cannot start a thread to post it")
        else:
            self._post(self._message(record))

    def _post(self, message: LogMessage) -> None:
        """Post the message synchronously (strict mode)."""
        client = self._open_client()
        deliver(
            message, lambda version: post_within(client, version.to_post(), self._strict_wait_s), too_large=TooLarge
        )

    def _spool(self, directory: Path, entry: _Entry) -> None:
        """Queue a spool write, and wait for it if this thread can safely block. Raises SpoolError."""
        message = self._message(entry.record)
        if sys.is_finalizing():
            self._write_in_this_thread(directory, message)
            return
        max_waiting = self._limits.max_waiting
        if len(self._jobs.waiting) >= max_waiting:
            raise SpoolError(
                f"a log record was dropped: {max_waiting} records are already waiting to be written to {directory}; "
                "check the disk"
            )
        entry.write = partial(self._run_or_drop, entry, partial(self._write, directory, message))
        self._jobs.add(entry)
        if not threads.is_own():  # a library thread might be the writer itself, or hold the spool lock
            self._wait_until_written(directory, entry)

    def _wait_until_written(self, directory: Path, entry: _Entry) -> None:
        """Wait for the entry to be written to the spool, and report an error if the write times out.

        While the disk remains unresponsive, later logging calls neither wait nor repeat the error.
        """
        is_written = entry.done.wait(0.0 if self._disk_hangs else self._limits.disk_timeout_s)
        if is_written:
            if self._is_exiting:
                # This record reopened the handler, and nothing else would close it. If waiting for the cluster has
                # already failed once, don't delay the exit again.
                self._stop(0.0 if self._has_left_records else self._limits.close_timeout_s)
        elif not self._disk_hangs:
            self._disk_hangs = True
            try:
                raise SpoolError(f"buffering log records in memory: a write to {directory} is stalled; check the disk")
            except SpoolError:
                self._report(entry.record)

    def _write_in_this_thread(self, directory: Path, message: LogMessage) -> None:
        """Write the message to the spool from the calling thread. Another process will post it later.

        This is used at interpreter shutdown, when background threads can no longer run.
        """
        if self._disk_hangs:
            raise SpoolError(f"a log record was dropped: a write to {directory} is stalled")
        with closing(Spool(directory, self._max_bytes, self._encryption)) as spool:
            deliver(message, spool.append, too_large=SpoolError)
        self._warn_of_records_left()

    def _write(self, directory: Path, message: LogMessage) -> None:
        """Append the message to the spool and wake the sender. This runs as a job."""
        sender = self._open_sender(directory)
        try:
            deliver(message, sender.spool.append, too_large=SpoolError)
        finally:
            self._disk_hangs = False
            sender.wake()

    def close(self) -> None:
        """Post the spooled records, waiting at most 2 s. Logging another record reopens the handler."""
        if threads.is_own() or _holds_logging_lock():
            # This thread must not block: logging.config closes handlers under a lock that the client's thread needs.
            closed = threads.Flag()
            self._closings.append(closed)
            if not threads.start(partial(self._stop_in_background, closed)):
                self._closings.remove(closed)
        elif not sys.is_finalizing():  # other threads no longer run during interpreter shutdown
            self._stop(0.0 if self._is_exiting else self._limits.close_timeout_s)
        super().close()

    def _stop_in_background(self, closed: threads.Flag) -> None:
        """Stop the handler from a background thread, for use when close() must not block.

        Sets ``closed`` when finished, so that :meth:`_exit` can wait for the handler to stop.
        """
        self._stop(self._limits.close_timeout_s)
        self._closings.remove(closed)
        closed.set()

    def _stop(self, wait_s: float) -> None:
        """Stop the sender and the client. Warn if records are still unsent after ``wait_s``."""
        deadline = time.monotonic() + wait_s
        stopped = threads.Flag()
        sender: Sender | None = None

        def stop() -> None:
            nonlocal sender
            sender = self._sender
            clients = self._clients
            self._sender = None
            self._clients = []
            if sender is not None:
                with suppress(OSError):
                    sender.stop()  # also closes the client
            elif clients:
                # Close it from another thread. The client's thread may need the logging module's lock in order to exit,
                # and logging.config holds that lock while closing handlers.
                threads.start(clients[0].close)
            stopped.set()

        is_open = bool(self._clients) or any(isinstance(job, _Entry) for job in self._jobs.unfinished())
        if not is_open:
            return
        self._jobs.add(stop)  # queued as a job so that it runs after any pending writes
        if stopped.wait(wait_s) and sender is not None:
            sender.ended.wait(deadline - time.monotonic())
        if not stopped.is_set or (sender is not None and sender.spool.has_unsent):
            self._warn_of_records_left()

    def _exit(self) -> None:
        """Close the handler at program exit. Records still buffered in memory are lost."""
        self._has_left_records = False
        deadline = time.monotonic() + self._limits.close_timeout_s
        self._stop(self._limits.close_timeout_s)
        if not all(closed.wait(deadline - time.monotonic()) for closed in list(self._closings)):
            self._warn_of_records_left()
        self._is_exiting = True

        abandoned = [self._jobs.current]
        while (waiting := self._jobs.take()) is not None:
            abandoned.append(waiting)
        for job in abandoned:
            if isinstance(job, _Entry) and not job.done.is_set:
                self._drop(job, f"the program is exiting and a write to {self._directory} is stalled")

    def _warn_of_records_left(self) -> None:
        """Warn that records remain in the spool. During program exit, warn only once."""
        if self._has_left_records and (self._is_exiting or sys.is_finalizing()):
            return
        self._has_left_records = True
        text = (
            f"unsent log records remain in {self._directory} for the next process to post; if this persists,"
            " check the cluster and the handler's addresses, token, stream and CA"
        )
        # logging.config disables existing loggers by default.
        if _logger.disabled or not any(_handlers_that_show(_logger)):
            with suppress(Exception):
                sys.stderr.write(f"{text}\n")
        else:
            _logger.warning(text)

    def _message(self, record: logging.LogRecord) -> LogMessage:
        """Format the record and assign its ID and headers."""
        called = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="microseconds")
        headers = {**self._headers, "logger": record.name, "level": record.levelname, "time": called}
        message_id = id_in_stream(PROCESS_IDS.one(), stream=self._stream)
        message = message_of(record, self, LogMessage("", message_id, headers))
        headers_bytes(message.headers)  # validate now: an entry that can never be posted would block the spool
        return message

    def _open_client(self) -> Client:
        """Return the client, creating a new one if the handler was closed."""
        clients = self._clients
        if not clients:
            # If two threads race here, both use the first client. The second need not be closed, because a client holds
            # no resources until its first call.
            clients.append(self._new_client())
        return clients[0]

    def _open_sender(self, directory: Path) -> Sender:
        """Return the sender, creating it on first use or if the handler was closed or the process has forked."""
        self._sender = self._sender or Sender(
            Spool(directory, self._max_bytes, self._encryption),
            self._open_client(),
            stream=self._stream,
            lost=lambda text: self._count_dropped(_Entry(_excerpt(text))),
            stalled=lambda text: self._report(_excerpt(text)),
            search_interval_s=self._limits.search_interval_s,
        )
        return self._sender

    # --- errors -----------------------------------------------------------------------------------------------------

    def _run_or_drop(self, entry: _Entry, work: Callable[[], None]) -> None:
        """Run ``work``, and count the record as dropped if it fails."""
        try:
            work()
        except Exception:
            self._count_dropped(entry)

    def _drop(self, entry: _Entry, why: str) -> None:
        """Count and report a dropped record.

        The error is raised and immediately caught because ``handleError`` reports the active exception.
        """
        try:
            raise SpoolError(f"a log record was dropped: {why}")
        except SpoolError:
            self._count_dropped(entry)

    def _count_dropped(self, entry: _Entry) -> None:
        """Count and report a dropped record. Must be called inside an ``except`` block."""
        self.dropped += 1
        # A custom handleError may log the loss. On a full disk that record is dropped too, and reporting it would
        # recurse forever.
        if not entry.is_report:
            self._report(entry.record)

    def _report(self, record: logging.LogRecord) -> None:
        """Call ``handleError``, which the application may override. Must be called inside an ``except`` block."""
        self._reporting.add(threads.current_id())
        try:
            self.handleError(record)
        except Exception:
            if not threads.is_own():  # library threads must survive any error
                raise
        finally:
            self._reporting.discard(threads.current_id())


class _Entry:
    """A job for :class:`Jobs` that writes one log record to the spool."""

    write: Callable[[], None]  # set before the job is queued

    def __init__(self, record: logging.LogRecord, *, is_report: bool = False) -> None:
        self.record = record
        self.is_report = is_report  # logged by handleError to report the loss of another record
        self.done = threads.Flag()

    def __call__(self) -> None:
        try:
            self.write()
        finally:
            del self.write  # break the reference cycle with this entry
            self.done.set()


@atexit.register
def _close_handlers() -> None:
    """Close all audit handlers at exit.

    logging.shutdown() is not sufficient: once logging.config has closed a handler, shutdown() skips it even if the
    application has continued to use it.
    """
    for handler in list(_handlers):
        handler._exit()


def _holds_logging_lock() -> bool:
    """Return whether this thread holds the logging module's private lock."""
    with suppress(AttributeError):
        return bool(logging._lock._is_owned())  # type: ignore[attr-defined]
    return False


def _handlers_that_show(logger: logging.Logger | None) -> Iterator[logging.Handler]:
    """Yield the handlers that would actually output the logger's records."""
    while logger is not None:
        yield from (
            handler for handler in logger.handlers if not isinstance(handler, AuditHandler | logging.NullHandler)
        )
        logger = logger.parent if logger.propagate else None


def _excerpt(text: str) -> logging.LogRecord:
    """Return a stand-in record for ``handleError``, for when the original is no longer available."""
    return logging.makeLogRecord({"name": __package__, "msg": text[:EXCERPT_LENGTH]})


def _make_directory(directory: Path) -> Path:
    """Create the directory and any missing parents, and return it. Raises OSError."""
    if not is_dir(directory):
        _make_directory(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)
        sync_directory(directory.parent)
    return directory
