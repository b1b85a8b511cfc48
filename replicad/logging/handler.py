"""The logging handler.

A logging call can happen anywhere: in a signal handler, in ``__del__``, in another logging call, in a greenlet. So it
takes no lock, leaves the disk to a thread (:mod:`replicad.logging.jobs`), and each of its waits has a limit.
"""

from __future__ import annotations

import atexit
import logging
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from weakref import WeakSet

from replicad.client import Client, Encryption, availability
from replicad.client.ids import PROCESS_IDS
from replicad.client.post.messages import headers_bytes
from replicad.client.sync import post_within
from replicad.config.units import DAY_S
from replicad.errors import SpoolError, TooLarge
from replicad.files import is_dir, sync_directory
from replicad.logging.extras import deliver, message_of
from replicad.logging.jobs import Jobs
from replicad.logging.sender import Sender
from replicad.logging.spool import LogMessage, Spool
from replicad.net import os_fork, threads

LOGGER_NAME = "replicad.logging"
CLOSE_TIMEOUT_S = 2.0  # how long close() waits; this can delay a program's exit
DISK_TIMEOUT_S = 2.0  # how long a logging call waits for the spool's disk
MAX_WAITING = 10_000  # records in memory while that disk hangs
STRICT_GRACE_S = 2.0  # after the timeout of a strict post, for the client to report it
EXCERPT_LENGTH = 200  # of a lost record, in the report

_OWN_LOGGERS = (availability.LOGGER_NAME, LOGGER_NAME)
_LIBRARIES = ("asyncio", "concurrent", "grpc")  # they log in the client's threads

_logger = logging.getLogger(LOGGER_NAME)
_handlers: WeakSet[AuditHandler] = WeakSet()


class AuditHandler(logging.Handler):
    """Posts log records to a replicad cluster. Threads and forked processes can share a handler.

    >>> logging.getLogger("audit").addHandler(AuditHandler(spool="/var/lib/shop/audit"))

    The payload is the formatted record; with ``extra``, a JSON object with it as ``message``, and with the extras. The
    headers ``logger``, ``level`` and ``time`` (of the logging call, in RFC 3339) are added.
    Records of the client library itself are not posted.

    **Parameters:**

    * **spool** - A directory on a local disk; it is created if it is missing. A record is on that disk when the logging
      call returns, and a thread posts it. The thread also posts the records that ended processes left there.
    * **max_bytes** - The size limit of this process's file in the spool.
    * **strict** - The logging call posts the record itself, waits, and raises the errors of :meth:`Client.post`.
    * **headers** - More headers for each record.
    * **level** - The lowest level of the records to post.

    The other parameters are those of :class:`Client`.

    A logging call waits at most 2 s for the disk. While the disk hangs, up to 10,000 records wait in memory.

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
        self._clients = [self._new_client()]  # the first one is in use; none after close()
        self._strict_wait_s = timeout_s + STRICT_GRACE_S if timeout_s < DAY_S else None
        self._directory = _make_directory(Path(spool).absolute()) if spool else None
        super().__init__(level)
        self._reset()
        os_fork.reset_in_child(self, AuditHandler._reset)
        _handlers.add(self)
        if self._directory is not None:
            self._open_sender(self._directory).wake()

    def _reset(self) -> None:
        """Start without a spool file and threads. In a forked child, the existing ones belong to the parent."""
        self.dropped = 0
        self._sender: Sender | None = None  # only jobs change it
        self._jobs = Jobs()
        self._closings: list[threads.Flag] = []  # of calls of close() that could not wait
        self._reporting: set[int] = set()  # the threads that are in handleError
        self._disk_hangs = self._is_exiting = self._has_left_records = False

    def handle(self, record: logging.LogRecord) -> bool:
        """Filter and emit the record, without a lock."""
        is_ours = threads.is_own() or threads.is_own(record.thread)
        if record.name in _OWN_LOGGERS or (is_ours and str(record.name).partition(".")[0] in _LIBRARIES):
            return False  # posting it could cause the next one
        passed = self.filter(record)
        if passed:
            self.emit(passed if isinstance(passed, logging.LogRecord) else record)
        return bool(passed)

    def emit(self, record: logging.LogRecord) -> None:
        """Write the record to the spool or, if the handler is strict, post it."""
        entry = _Entry(record, is_report=threads.current_id() in self._reporting)
        if not self._strict and self._directory is not None:
            self._attempt(entry, partial(self._spool, self._directory, entry))
        elif threads.is_own():  # the garbage collector runs the program's code here, and the post needs this thread
            work = partial(self._attempt, entry, partial(self._post, self._message(record)))
            if not threads.start(work):
                self._drop(entry, "no thread can start to post it")
        else:
            self._post(self._message(record))

    def _post(self, message: LogMessage) -> None:
        client = self._open_client()
        deliver(
            message, lambda version: post_within(client, version.to_post(), self._strict_wait_s), too_large=TooLarge
        )

    def _spool(self, directory: Path, entry: _Entry) -> None:
        message = self._message(entry.record)
        if sys.is_finalizing():  # no other thread runs any more
            if self._disk_hangs:
                raise SpoolError(f"a log record was dropped: the disk of {directory} hangs")
            with closing(Spool(directory, self._max_bytes)) as spool:
                deliver(message, spool.append, too_large=SpoolError)
            self._warn_of_records_left()
            return
        if len(self._jobs.waiting) >= MAX_WAITING:
            raise SpoolError(f"a log record was dropped: {MAX_WAITING} wait for the disk of {directory}; check it")
        entry.write = partial(self._attempt, entry, partial(self._write, directory, message))
        self._jobs.add(entry)
        if threads.is_own():  # it may be the thread that writes, or hold the spool's lock
            return
        if entry.done.wait(0.0 if self._disk_hangs else DISK_TIMEOUT_S):
            if self._is_exiting:  # nothing else would close the handler again
                self._stop(0.0 if self._has_left_records else CLOSE_TIMEOUT_S)
        elif not self._disk_hangs:
            self._disk_hangs = True
            try:
                raise SpoolError(f"log records wait in memory: a write to {directory} hangs; check the disk")
            except SpoolError:
                self._report(entry.record)

    def _write(self, directory: Path, message: LogMessage) -> None:
        current = self._open_sender(directory)
        try:
            deliver(message, current.spool.append, too_large=SpoolError)
        finally:
            self._disk_hangs = False
            current.wake()

    def close(self) -> None:
        """Post what is in the spool, but wait at most 2 s. A later record opens the handler again."""
        if threads.is_own() or _holds_logging_lock():  # as logging.config does; the client's thread needs that lock
            self._closings.append(closed := threads.Flag())
            if not threads.start(partial(self._stop_and_set, closed)):
                self._closings.remove(closed)
        elif not sys.is_finalizing():
            self._stop(0.0 if self._is_exiting else CLOSE_TIMEOUT_S)
        super().close()

    def _stop_and_set(self, closed: threads.Flag) -> None:
        self._stop(CLOSE_TIMEOUT_S)
        self._closings.remove(closed)
        closed.set()

    def _stop(self, wait_s: float) -> None:
        """Stop the sender and the client. Warn if records are left after ``wait_s``."""
        deadline, stopped, senders = time.monotonic() + wait_s, threads.Flag(), list[Sender]()

        def stop() -> None:
            current, clients, self._sender, self._clients = self._sender, self._clients, None, []
            if current is not None:
                senders.append(current)
                with suppress(OSError):
                    current.stop()  # it closes the client
            elif clients:
                threads.start(clients[0].close)  # logging.config holds a lock here that the client needs to log
            stopped.set()

        if not (self._clients or any(isinstance(job, _Entry) for job in self._jobs.unfinished())):
            return
        self._jobs.add(stop)
        if stopped.wait(wait_s):
            for each in senders:
                each.ended.wait(deadline - time.monotonic())
        if not stopped.is_set or any(each.spool.has_unsent for each in senders):
            self._warn_of_records_left()

    def _exit(self) -> None:
        """Close the handler at the end of the program. Records that wait in memory are lost."""
        self._has_left_records, deadline = False, time.monotonic() + CLOSE_TIMEOUT_S
        self._stop(CLOSE_TIMEOUT_S)
        if not all(each.wait(deadline - time.monotonic()) for each in list(self._closings)):
            self._warn_of_records_left()
        self._is_exiting = True
        for job in (self._jobs.current, *iter(self._jobs.take, None)):
            if isinstance(job, _Entry) and not job.done.is_set:
                self._drop(job, f"the program ends, and the disk of {self._directory} hangs")

    def _warn_of_records_left(self) -> None:
        if self._has_left_records and (self._is_exiting or sys.is_finalizing()):
            return
        self._has_left_records = True
        text = (
            f"log records were not posted yet, and stay in {self._directory} for the next process; if this repeats,"
            " check the cluster, and the handler's addresses, token and CA"
        )
        if _logger.disabled or not any(_shown_by(_logger)):  # logging.config disables existing loggers by default
            with suppress(Exception):
                sys.stderr.write(f"{text}\n")
        else:
            _logger.warning(text)

    def _message(self, record: logging.LogRecord) -> LogMessage:
        called = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="microseconds")
        headers = {**self._headers, "logger": record.name, "level": record.levelname, "time": called}
        message = message_of(record, self, LogMessage("", PROCESS_IDS.one(), headers))
        headers_bytes(message.headers)  # an entry that no client can post would block the spool
        return message

    def _open_client(self) -> Client:
        if not (clients := self._clients):
            clients.append(self._new_client())  # a client holds nothing before its first call
        return clients[0]

    def _open_sender(self, directory: Path) -> Sender:
        self._sender = self._sender or Sender(
            Spool(directory, self._max_bytes),
            self._open_client(),
            lost=lambda text: self._count(_Entry(_excerpt(text))),
            stalled=lambda text: self._report(_excerpt(text)),
        )
        return self._sender

    # --- errors -----------------------------------------------------------------------------------------------------

    def _attempt(self, entry: _Entry, work: Callable[[], None]) -> None:
        """Do the work. If it fails, the record is dropped."""
        try:
            work()
        except Exception:
            self._count(entry)

    def _drop(self, entry: _Entry, why: str) -> None:
        try:
            raise SpoolError(f"a log record was dropped: {why}")
        except SpoolError:
            self._count(entry)

    def _count(self, entry: _Entry) -> None:
        """Count and report a dropped record, inside an ``except`` block."""
        self.dropped += 1
        if not entry.is_report:  # its report would cause the next one
            self._report(entry.record)

    def _report(self, record: logging.LogRecord) -> None:
        self._reporting.add(threads.current_id())
        try:
            self.handleError(record)
        except Exception:
            if not threads.is_own():  # nothing may end these threads
                raise
        finally:
            self._reporting.discard(threads.current_id())


class _Entry:
    """A record on its way to the spool: a job. ``is_report``: ``handleError`` has logged it."""

    write: Callable[[], None]

    def __init__(self, record: logging.LogRecord, *, is_report: bool = False) -> None:
        self.record, self.is_report, self.done = record, is_report, threads.Flag()

    def __call__(self) -> None:
        try:
            self.write()
        finally:
            del self.write  # it refers to this entry
            self.done.set()


@atexit.register
def _close_handlers() -> None:
    """Close all handlers. logging.shutdown() misses those that stay in use after logging.config has closed them."""
    for handler in list(_handlers):
        handler._exit()


def _holds_logging_lock() -> bool:
    """Return whether this thread holds the lock of the module logging, which has no public name."""
    with suppress(AttributeError):
        return bool(logging._lock._is_owned())  # type: ignore[attr-defined]
    return False


def _shown_by(logger: logging.Logger | None) -> Iterator[logging.Handler]:
    """Yield the handlers that show the logger's records."""
    while logger is not None:
        yield from (each for each in logger.handlers if not isinstance(each, AuditHandler | logging.NullHandler))
        logger = logger.parent if logger.propagate else None


def _excerpt(text: str) -> logging.LogRecord:
    """Return a record for ``handleError`` if the original one no longer exists."""
    return logging.makeLogRecord({"name": __package__, "msg": text[:EXCERPT_LENGTH]})


def _make_directory(directory: Path) -> Path:
    """Create the directory and its parents if they are missing, and return it. Raises OSError."""
    if not is_dir(directory):
        _make_directory(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)
        sync_directory(directory.parent)
    return directory
