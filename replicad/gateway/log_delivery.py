"""Post a file that is uploaded with ``log=``, so that renaming it does not change its IDs (docs/reference/formats.md).

An entry without an ID of its own is identified by the log's name and by the file's content up to that entry. Lines that
are appended therefore leave the earlier IDs intact, and a repeated line differs from its first occurrence.

No header is part of these IDs. When a renamed file is uploaded again, the nodes report each entry as a conflict,
because its ``import.file`` header has changed. The gateway then reads one of the stored records to find out whether the
user has also changed a setting, in which case the upload fails rather than pretending that the setting was applied.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256
from typing import Any

from replicad.errors import IdConflict, Unavailable
from replicad.gateway.delivery import Delivery, other_settings_error
from replicad.ingest.batch import position_key
from replicad.ingest.dating import EVENT_TIME_KEY
from replicad.ingest.entry import UNRECOGNIZED, Entry, EntryMessage, messages_of
from replicad.ingest.options import LogImport
from replicad.log.record import IMPORT_PREFIX, PROGRAM_HEADER, TIMEZONE_HEADER, YEAR_HEADER

LOG_HASH_CHARS = 16  # only groups a file's IDs; the hash at their end makes them unique

_PARAMETERS = {TIMEZONE_HEADER: "`timezone`", YEAR_HEADER: "`year`", PROGRAM_HEADER: "`program`"}


class LogDelivery(Delivery):
    """Posts the entries of one file of a log. The remaining arguments are those of :class:`Delivery`.

    Attributes:
        earlier_name: The name under which the file has been imported by position, or "" if there is none.
    """

    def __init__(self, upload: LogImport, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, defaults=upload.defaults, **options)
        self._upload = upload
        self._position_prefix = f"{upload.log}/"  # of the keys that the parser assigns
        self._chain = sha256(sha256(upload.log.encode()).digest())
        log_hash = self._sender.hash_of(self._sender.name.encode() + b"\xfb" + upload.log.encode())
        self._key_prefix = f"import/{log_hash[:LOG_HASH_CHARS]}/"
        self._number = 0  # of the last entry, from 1
        self._ignores_own_keys = False
        self._has_same_settings = False
        self.earlier_name = ""

    async def add(self, entry: Entry) -> None:
        self._number += 1
        has_own_key = not (entry.key or "").startswith(self._position_prefix)
        if self._number == 1:
            self.earlier_name = await self._find_earlier_name(entry)
            # The earlier import did not select IDs, or it would not have identified this entry by position.
            self._ignores_own_keys = has_own_key and bool(self.earlier_name)
        if self._upload.is_lookup:
            return
        self._chain.update(len(entry.payload).to_bytes(8))
        self._chain.update(entry.payload)
        if has_own_key and not self._ignores_own_keys:
            await super().add(entry)
        elif self.earlier_name:
            await super().add(entry._replace(key=position_key(self.earlier_name, entry.position)))
        else:
            key = f"{self._key_prefix}{self._number:012}"
            chain = self._chain.digest()
            # This is several times faster than entry._replace().
            await super().add(Entry(key, entry.payload, entry.headers, "", entry.flaw, entry.stream_value, chain=chain))

    async def _find_earlier_name(self, first: Entry) -> str:
        """Return the first name under which the log contains the file's first entry, or "". Raises ServiceError."""
        stream = self._routing.stream_for(first.stream_value)
        for name in self._upload.files:
            entry = first._replace(key=position_key(name, first.position))
            message = next(iter(messages_of(entry, self._sender, payload_bytes=self._payload_bytes, stream=stream)))
            if await self._stored_headers(message) is not None:
                return name
        return ""

    async def _stored_headers(self, message: EntryMessage) -> dict[str, str] | None:
        return await self._cluster.own_headers(self._token, message.id, author=self._sender.name)

    async def _accept_other_headers(self, message: EntryMessage, conflict: IdConflict) -> None:
        if self._has_same_settings:
            return
        stored = await self._stored_headers(message)
        if stored is None:
            raise Unavailable(f"the record at offset {conflict.offset} has just been deleted; try again")
        if changed := self._changed_settings(stored=stored, posted=message.headers):
            raise other_settings_error(conflict, _PARAMETERS.get(changed[0], f"header {changed[0][:32]!r}"))
        self._has_same_settings = True

    def _changed_settings(self, *, stored: Mapping[str, str], posted: Mapping[str, str]) -> list[str]:
        """Return the headers that differ because of what the user stated, rather than what was derived."""
        defaults = self._upload.defaults
        derived = {UNRECOGNIZED}
        if not defaults.is_year_stated:
            derived.add(YEAR_HEADER)
        if defaults.timezone and stored.get(TIMEZONE_HEADER) == defaults.timezone:
            derived.add(TIMEZONE_HEADER)
            if EVENT_TIME_KEY in defaults.derived_headers:
                derived.add(EVENT_TIME_KEY)
        keys = sorted((stored.keys() | posted.keys()) - derived)
        return [key for key in keys if stored.get(key) != posted.get(key) and not key.startswith(IMPORT_PREFIX)]
