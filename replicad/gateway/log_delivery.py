"""Post a file that is uploaded with ``log=``, so that renaming it does not change its IDs (docs/internals/formats.md).

An entry without an ID of its own is identified by the log's name and by the file's content up to that entry. Lines that
are appended therefore leave the earlier IDs intact, and a repeated line differs from its first occurrence.

No header is part of these IDs. When a renamed file is uploaded again, the nodes report each entry as a conflict,
because its ``import.file`` header has changed. The gateway then reads one of the stored records to find out whether the
user has also changed a setting, in which case the upload fails rather than pretending that the setting was applied.
"""

from __future__ import annotations

from typing import Any

from replicad.errors import IdConflict, Unavailable
from replicad.gateway.delivery import Delivery, other_settings_error
from replicad.ingest.batch import by_position
from replicad.ingest.dating import SEARCHED_BYTES, TIMESTAMP
from replicad.ingest.entry import Entry, EntryMessage, messages_of
from replicad.ingest.imports import log_prefix, new_chain
from replicad.ingest.options import LogImport
from replicad.log.record import PROGRAM_HEADER, TIMEZONE_HEADER, YEAR_HEADER

BANNER_LINES = 100  # that may precede a file's first timestamp

_PARAMETERS = {TIMEZONE_HEADER: "`timezone`", YEAR_HEADER: "`year`", PROGRAM_HEADER: "`program`"}


class LogDelivery(Delivery):
    """Posts the entries of one file of a log. The remaining arguments are those of :class:`Delivery`.

    Attributes:
        earlier_name: The name under which the file has been imported by position, or "" if there is none.
    """

    def __init__(self, upload: LogImport, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, defaults=upload.defaults, **options)
        self._upload = upload
        self._chain = new_chain(upload.log)
        self._key_prefix = log_prefix(self._sender, upload.log)
        self._number = 0  # of the last entry, from 1
        self._ignores_own_keys = False
        self._has_same_settings = False
        self._start: list[Entry] = []  # held until the earlier name is known
        self._skipped = list(upload.skipped)  # the ranges that have not ended yet
        self.earlier_name = ""

    async def add(self, entry: Entry) -> None:
        if not self._number:
            self._start.append(entry)
            # The files of a log may all start with the same banner, so only a timestamp tells them apart.
            if entry.is_json or TIMESTAMP.search(entry.payload, 0, SEARCHED_BYTES) or len(self._start) == BANNER_LINES:
                await self._add_start()
        elif not self._upload.is_lookup:
            await self._add_next(entry)

    async def _add_next(self, entry: Entry) -> None:
        identified = self._identified(entry)
        skipped = self._skipped
        if skipped and self._number in skipped[0]:
            self._defaults.next_headers(entry.payload)  # it may be the one that starts a new year
            if self._number == skipped[0][-1]:
                del skipped[0]
        else:
            await super().add(identified)

    async def flush(self) -> None:
        if self._start:
            await self._add_start()
        await super().flush()

    async def _add_start(self) -> None:
        start = self._start
        self._start = []
        self.earlier_name = await self._find_earlier_name(first=start[0], last=start[-1])
        # The earlier import did not select IDs, or it would not have identified this entry by position.
        self._ignores_own_keys = start[0].key is not None and bool(self.earlier_name)
        if self._upload.is_lookup:
            self.duplicates = int(await self._is_stored(self._identified(start[0])))
            return
        for entry in start:
            await self._add_next(entry)

    def _identified(self, entry: Entry) -> Entry:
        """Return the file's next entry with the key and hash from which its ID is derived."""
        self._number += 1
        self._chain.update(len(entry.payload).to_bytes(8))
        self._chain.update(entry.payload)
        if entry.key is not None and not self._ignores_own_keys:
            return entry
        if self.earlier_name:
            return by_position(entry, self.earlier_name)
        key = f"{self._key_prefix}{self._number:012}"
        # This is several times faster than entry._replace().
        return Entry(key, entry.payload, entry.headers, "", entry.flaw, entry.stream_value, chain=self._chain.digest())

    async def _find_earlier_name(self, *, first: Entry, last: Entry) -> str:
        """Return a name under which the log contains both entries, or else the first, or "". Raises ServiceError."""
        fallback = ""
        for name in self._upload.files:
            if await self._is_stored(by_position(first, name)):
                if last is first or await self._is_stored(by_position(last, name)):
                    return name
                fallback = fallback or name
        return fallback

    async def _is_stored(self, entry: Entry) -> bool:
        stream = self._routing.stream_for(entry.stream_value)
        message = next(iter(messages_of(entry, self._sender, payload_bytes=self._payload_bytes, stream=stream)))
        return await self._stored_headers(message) is not None

    async def _stored_headers(self, message: EntryMessage) -> dict[str, str] | None:
        return await self._cluster.own_headers(self._token, message.id, author=self._sender.name)

    async def _accept_other_headers(self, message: EntryMessage, conflict: IdConflict) -> None:
        if self._has_same_settings:
            return
        stored = await self._stored_headers(message)
        if stored is None:
            raise Unavailable(f"the record at offset {conflict.offset} has just been deleted; try again")
        if changed := self._upload.defaults.changed_setting(stored=stored, posted=message.headers):
            raise other_settings_error(conflict, _PARAMETERS.get(changed, f"header {changed[:32]!r}"))
        self._has_same_settings = True
        self.other_settings = int(stored.get(YEAR_HEADER) != message.headers.get(YEAR_HEADER))
