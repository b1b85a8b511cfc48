"""A real store with its search index, and the node's own code for searches, without a node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar, cast

from replicad.config.tuning import Tuning
from replicad.errors import DamagedError, Unavailable
from replicad.log.record import Messages, encode_headers
from replicad.log.seal import Part, Sealer
from replicad.log.tree import Tree
from replicad.net.quota import Quota
from replicad.services.context import NodeContext
from replicad.services.reading.reader import LogReader
from replicad.services.search.blocks import IndexLimits
from replicad.services.search.index import SearchIndex
from replicad.services.search.searching import Searching, SearchLimits
from replicad.storage.sqlite import SqliteStore
from replicad.v1 import log_pb2 as pb
from replicad.wire.filters import Filter
from replicad.wire.public import Query
from replicad.wire.records import Record

T = TypeVar("T")


class SearchedLog:
    """It also stands for the runtime, of which a search needs only the store."""

    def __init__(
        self, data_dir: Path, index_limits: IndexLimits | None = None, limits: SearchLimits | None = None
    ) -> None:
        self.index_limits = index_limits or IndexLimits()
        self.limits = limits or SearchLimits()
        self.data_dir, self.store, self.disk = data_dir, SqliteStore(data_dir, cluster="test", node="n1"), self
        self.index = SearchIndex(data_dir, self.store, self.index_limits)
        self.records = list[Record]()
        self.tuning = Tuning()
        self.damage = list[DamagedError]()  # that searches have reported
        self._tree = Tree()
        self._sealer = Sealer("test", "n1", lambda _: bytes(64), bytes)

    def add(
        self,
        batch: Sequence[tuple[bytes, dict[str, str]]],
        *,
        author: str = "shop",
        time_ms: int = 1,
        ids: Sequence[str] = (),
    ) -> None:
        """Append and commit a batch of payloads with their headers."""
        new = [
            Record(offset, 1, time_ms, f"id-{offset}", author, headers, payload, True, "replicad:encrypted" in headers)
            for offset, (payload, headers) in enumerate(batch, start=len(self.records))
        ]
        if ids:
            new = [record._replace(id=own_id) for record, own_id in zip(new, ids, strict=True)]
        encoded = [encode_headers(each.headers) for each in new]
        messages = Messages(
            [each.id for each in new], [each.payload for each in new], encoded if any(encoded) else [], 0
        )
        self.records += new
        append = self._sealer.seal([Part(messages, author)], tree=self._tree, epoch=1, time_ms=time_ms)
        self.store.append([append], commit_size=len(self.records))

    def build(self) -> None:
        while self.index.extend(len(self.records)):
            pass

    def restart(self, *, words: bool = True, max_age_s: float = 3600) -> list[str]:
        """Begin with a new index on the files as they are. Return the damage that it finds."""
        self.index = SearchIndex(self.data_dir, self.store, self.index_limits, words=words)
        return list(
            filter(
                None,
                [
                    self.index.check(path, commit_size=len(self.records), max_age_s=max_age_s)
                    for path in self.index.begin_check()
                ],
            )
        )

    def search(
        self, match: Filter, offsets: range | None = None, *, limit: int = 1000, scan: bool = False
    ) -> list[int]:
        """Return the offsets of all pages."""

        async def pages(left: range) -> list[int]:
            found = []
            while left:
                page, query = pb.ListResponse(), Query(0, "committed", limit, 0, match, scan=scan)
                before, left = left, await self.searching.fill(page, query, left, Quota(1 << 30).share("reader"))
                assert len(page.records) <= limit
                assert len(left) < len(before)
                found += [record.offset for record in page.records]
            return found

        return asyncio.run(pages(range(len(self.records)) if offsets is None else offsets))

    @property
    def searching(self) -> Searching:
        live = SimpleNamespace(config=SimpleNamespace(retention=None, nodes=["n1"]), tuning=self.tuning)
        node = NodeContext(cast(Any, live), cast(Any, self), None, cast(Any, None))
        return Searching(node.runtime, LogReader(node), self.index, self.limits)

    async def read(self, function: Callable[[], T], principal: str = "") -> T:
        return function()

    async def visible_size(self, level: str) -> int:
        return len(self.records)

    def damaged(self, fault: DamagedError) -> Unavailable:
        self.damage.append(fault)
        return Unavailable(str(fault))

    def check_readable(self, level: str) -> None:
        pass

    def close(self) -> None:
        self.index.discard_open_file()
        self.store.close()
