"""A harness for testing :class:`Posts` in isolation, with the test controlling the disk."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from replicad.core.admission import Posts
from replicad.core.effects import Effect, FindIds, ReadContent, Respond, SaltedLeaf, Submit
from replicad.log.results import FrameResult
from tests.support.builders import LogBuilder, messages, salted_leaf
from tests.support.transcript import show_all


class PostStage:
    """Drives a :class:`Posts`. ``log`` holds all sealed batches, and ``stored`` is the number of records on disk."""

    def __init__(self, *, recent_ids: int = 1000, waiting_frames: int = 1000, log: LogBuilder | None = None) -> None:
        self.log = log or LogBuilder()
        self.stored = self.log.size
        ids = [message_id for append in self.log.appends for message_id in append.ids]
        self.posts = Posts(
            next_offset=self.log.size,
            recent_ids=recent_ids,
            greatest_id=max(ids, default=""),
            waiting_frames=waiting_frames,
        )
        self.tickets = 0
        self.lookups: list[FindIds | ReadContent] = []
        self.snapshots: dict[int, int] = {}  # the stored size at the time of each lookup, by ticket
        self.responses: dict[int, FrameResult] = {}

    def post(
        self,
        *ids: str,
        w: int = 1,
        deadline: float = 1e9,
        payloads: Sequence[bytes] | None = None,
        headers: Sequence[Mapping[str, str]] = (),
        expected_size: int | None = None,
        author: str = "",
        former_names: Sequence[str] = (),
        may_read: bool = True,
    ) -> list[str]:
        self.tickets += 1
        batch = messages(*ids, payloads=payloads, headers=headers)
        author = author or f"frame {self.tickets}"  # identifies the frame that a record came from
        submit = Submit(
            self.tickets, batch, author, w, deadline, expected_size, former_names=former_names, may_read=may_read
        )
        return self.record_effects(self.posts.submit(submit, stored_size=self.stored))

    def record_effects(self, effects: Sequence[Effect]) -> list[str]:
        for effect in effects:
            if isinstance(effect, FindIds | ReadContent):
                self.lookups.append(effect)
                self.snapshots[effect.ticket] = self.stored
            if isinstance(effect, Respond):
                assert effect.ticket not in self.responses, "more than one response to the same frame"
                self.responses[effect.ticket] = effect.result
        return show_all(effects)

    def seal(self, *, max_records: int = 1000) -> int:
        """Seal the next queued messages into a batch and return their count."""
        parts = self.posts.take(max_bytes=1 << 20, max_records=max_records, tip=self.log.size)
        self.log.add_parts(parts)
        return sum(len(part.messages) for part in parts)

    def sync(self, size: int | None = None) -> list[str]:
        """Store the log up to ``size`` on disk."""
        self.stored = self.log.size if size is None else size
        lines = self.record_effects(self.posts.stored(self.stored))
        return lines + self.reach(self.stored)

    def reach(self, *sizes: int) -> list[str]:
        return self.record_effects(self.posts.reached(sizes))

    def disk(self) -> list[str]:
        """Complete the oldest pending lookup, using the disk state at the time it was requested."""
        effect = self.lookups.pop(0)
        stored_size = self.snapshots[effect.ticket]
        if isinstance(effect, FindIds):
            offsets = {
                message_id: offset
                for message_id, offset in self.offsets().items()
                if message_id in effect.ids and offset < stored_size
            }
            return self.record_effects(self.posts.ids_found(effect.ticket, offsets, stored_size=self.stored))
        assert max(effect.offsets) < stored_size, "attempt to read a record that is not on disk yet"
        contents = {offset: self.content(offset) for offset in effect.offsets}
        return self.record_effects(self.posts.content_read(effect.ticket, contents, stored_size=self.stored))

    def offsets(self) -> dict[str, int]:
        return {
            message_id: offset
            for append in self.log.appends
            for offset, message_id in enumerate(append.ids, append.batch.first_offset)
        }

    def content(self, offset: int) -> SaltedLeaf:
        batch = next(append.batch for append in self.log.appends if offset < append.batch.end)
        return salted_leaf(batch, offset)
