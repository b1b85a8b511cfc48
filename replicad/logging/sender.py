"""The background thread that posts spool entries, including entries in files orphaned by exited processes."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import chain
from pathlib import Path

from replicad.client import Client, threads
from replicad.client.retry import may_retry
from replicad.client.substitutes import substitute_id
from replicad.errors import Erased, ErrorVariant, Forbidden, IdConflict, ServiceError, SpoolError, TooLarge
from replicad.log.streams import id_in_stream, stream_of
from replicad.logging.extras import with_fewer_extras
from replicad.logging.spool import (
    ENCRYPTED_SUFFIX,
    READ_BYTES,
    SUFFIX,
    LogMessage,
    MissingKey,
    Spool,
    SpoolFile,
    decode_entry,
)

#: The pause after a small post. The entries are on disk, and a busy program's would otherwise get a batch each.
GATHER_S = 0.02
RETRY_S = 1.0  # delay after a failure; the client has already retried until its timeout

#: Reports a message to the user. Must be called inside an ``except`` block, because ``logging.Handler.handleError``
#: reports the active exception. This is why the module raises some errors only to catch them immediately.
Report = Callable[[str], None]


class Sender:
    """Posts this process's spool entries and any entries left by exited processes.

    1. An entry is removed from the spool only if it has been posted, is corrupt, is too large, or conflicts even under
       a new ID. All but the first case are reported to the ``lost`` callback.
    2. After any other error, the entry is resent. The first such error since the last successful post is reported to
       the ``stalled`` callback. Cluster outages are not reported, because the client already logs them.
    3. If a different message already uses an entry's ID, the entry is posted under a new ID and ``stalled`` is called.
    4. An entry is never moved to another stream, because that would expose it to the wrong readers. However, a program
       started without its stream setting leaves entries that have no stream. If the token is not allowed to post such
       an entry, the entry is posted to ``stream`` instead.
    5. An orphaned file that this process cannot decrypt is left for one that can.
    """

    def __init__(
        self, spool: Spool, client: Client, *, stream: str, lost: Report, stalled: Report, search_interval_s: float
    ) -> None:
        self.spool = spool
        self.ended = threads.Flag()  # set once the sender has stopped and closed the spool
        self._client = client
        self._stream = stream
        self._lost = lost
        self._stalled = stalled
        self._work = threads.Flag()  # set when the spool may have new entries
        self._stopping = threads.Flag()
        self._is_started = False
        self._search_interval_s = search_interval_s
        self._search_at = 0.0  # monotonic time of the next check for orphaned files
        self._reported = False  # a stall was reported, and no post has succeeded since
        self._left_files: set[Path] = set()  # orphaned files already reported as needing another token or key

    def wake(self) -> None:
        """Signal that there are new entries, starting the thread if necessary."""
        self._work.set()
        if not self._is_started:
            self._is_started = threads.start(self._run)  # if this fails, the entries stay on disk

    def stop(self) -> None:
        """Signal the sender thread to stop, without waiting for it.

        The thread tries once more to post the remaining entries, closes the spool and the client, and sets ``ended``.
        """
        self._stopping.set()
        self.wake()
        if not self._is_started:
            self.spool.close()
            self.ended.set()

    def _run(self) -> None:
        """Send entries until :meth:`stop` is called. This is the thread's main function."""
        try:
            with self._client, closing(self.spool):
                while not self._stopping.is_set:
                    self._work.clear()
                    if not self._attempt():
                        self._stopping.wait(RETRY_S)
                    elif not self._stopping.is_set:
                        self._work.wait(self._search_interval_s)
                self._attempt()
        finally:
            self.ended.set()

    def _attempt(self) -> bool:
        """Send until the spool is empty. Return False after an error."""
        try:
            self._send_orphaned_files()
            while lines := self.spool.next_lines():
                sent_bytes = self._send(lines)
                self.spool.mark_sent(sent_bytes)
                if sent_bytes < READ_BYTES // 2:
                    self._stopping.wait(GATHER_S)
                self._send_orphaned_files()  # also check here, because a busy program's spool is never empty
        except Exception as error:  # the thread must survive any error
            is_outage = isinstance(error, ServiceError) and may_retry(error)
            if not is_outage:
                # Chained gRPC tracebacks would bury the reason in the report.
                error.__cause__ = None
                error.__suppress_context__ = True
                self._report_once()
            return False
        return True

    def _report_once(self) -> None:
        """Call the ``stalled`` callback, at most once per stall. Must be called inside an ``except`` block."""
        if not self._reported:
            self._reported = True
            self._stalled(f"log records will remain in {self.spool.directory} until they can be posted")

    def _send_orphaned_files(self) -> None:
        """Post the spool files left by exited processes, oldest first. Do nothing if the last scan was recent."""
        if time.monotonic() < self._search_at:
            return
        for path in sorted(self.spool.directory.glob(f"*{SUFFIX}*")):
            if path.suffix not in (SUFFIX, ENCRYPTED_SUFFIX):
                continue
            try:
                if file := SpoolFile.take_over(path):
                    self._send_file(file)
            except OSError:  # a file that can't be read must not block the others
                self._report_once()
            except MissingKey:
                self._leave(path, until="a handler has their encryption key")
            except Forbidden as error:
                if error.variant != ErrorVariant.LIMITED:
                    raise
                # Leave the file for a token that can access its stream. Blocking on it would let our own file fill up.
                self._leave(path, until="a token with access to their stream is used")
        self._search_at = time.monotonic() + self._search_interval_s

    def _leave(self, path: Path, *, until: str) -> None:
        """Report once that another process must send a file. Must be called inside an ``except`` block."""
        if path not in self._left_files:
            self._left_files.add(path)
            self._stalled(f"log records will remain in {path} until {until}")

    def _send_file(self, file: SpoolFile) -> None:
        """Post all entries in an orphaned file, then delete it."""
        with closing(file):
            while lines := file.next_lines():
                file.sent_bytes += self._send(lines)
            file.delete()

    def _send(self, lines: Sequence[bytes]) -> int:
        """Post the entries and return their size in bytes. Raises ServiceError or MissingKey."""
        messages = [decode_entry(line, self.spool.encryption) for line in lines]
        self._post([message for message in messages if message is not None])
        self._reported = False
        for line, message in zip(lines, messages, strict=True):
            try:
                if message is None:
                    raise SpoolError(
                        f"a log record was dropped: its entry in {self.spool.directory} is corrupt; check the disk"
                    )
            except SpoolError:
                self._lost(repr(line))
        return sum(map(len, lines))

    def _post(self, messages: Sequence[LogMessage], *, are_substitutes: bool = False) -> None:
        """Post the messages, correcting and retrying rejected messages where possible.

        Depending on the error, a message is retried with fewer ``extra`` values, with a new ID, or with a stream
        prefix. An ID is replaced at most once, so ``are_substitutes`` indicates that these messages already have new
        IDs.
        """
        results = list(chain.from_iterable(self._client.post_many(map(LogMessage.to_post, messages))))
        substitutes = []
        in_stream = []
        for message, result in zip(messages, results, strict=True):
            # The ID was generated for this entry, so if our own record was erased, an earlier attempt delivered it.
            was_delivered = isinstance(result, Erased) and result.is_own
            try:
                if isinstance(result, ServiceError) and not was_delivered:
                    raise result
            except TooLarge:
                if smaller := with_fewer_extras(message):
                    self._post([smaller], are_substitutes=are_substitutes)
                else:
                    self._lost(message.payload)
            except (IdConflict, Erased):
                if are_substitutes:
                    self._lost(message.payload)
                else:
                    substitutes.append(message._replace(id=substitute_id(message.id)))
                    self._stalled(f"ID {message.id} is used by another message; posting as {substitutes[-1].id}")
            except Forbidden as error:
                if error.variant != ErrorVariant.LIMITED or stream_of(message.id) or not self._stream:
                    raise
                in_stream.append(message._replace(id=id_in_stream(message.id, stream=self._stream)))
        if in_stream:
            self._post(in_stream, are_substitutes=are_substitutes)
        if substitutes:
            self._post(substitutes, are_substitutes=True)
