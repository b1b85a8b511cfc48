"""The life cycle of a post on the master: deduplication, offset assignment, queuing and write concerns.

A post contains one or more messages and goes through four stages:

1. Admission. Each message is classified as new, a duplicate (its ID is in the log with the same content) or a conflict
   (with different content). An in-memory check can almost always establish that all IDs are new
   (:mod:`replicad.core.recent_ids`). Otherwise the post waits for a disk lookup, without blocking posts on other
   streams.
2. Queue. New messages, now with offsets, wait for the next batch.
3. Write concern. The post waits until the requested number of voters have all its records on disk.
4. Response. Every post receives exactly one response, unless it is withdrawn because the client disconnected.

The result of a comparison would confirm a guess about a record's content. Another author's record therefore always
conflicts, unless the poster may read it or it was resubmitted from quarantine on the poster's behalf.

A response groups messages into *runs*: consecutive messages with consecutive offsets that are either all new or all
duplicates. Throughout this module, ``sizes[n - 1]`` is the log size that n voters have on disk.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from hashlib import sha256
from itertools import filterfalse
from typing import NamedTuple

from replicad.core.backlog import Backlog
from replicad.core.effects import Effect, FindIds, ReadContent, Respond, SaltedLeaf, Submit
from replicad.core.recent_ids import RecentIds
from replicad.core.settings import NEVER
from replicad.core.write_concern import Waiting
from replicad.errors import (
    Erased,
    ErrorVariant,
    IdConflict,
    OutcomeUnknown,
    RateLimited,
    ServiceError,
    SizeMismatch,
    Unavailable,
    WriteConcernTimeout,
)
from replicad.log.record import (
    LEAF_HEAD,
    NO_HEADERS,
    Messages,
    headers_digest,
    is_marked_encrypted,
    resubmitted_headers,
)
from replicad.log.results import Comparison, FrameResult, Run
from replicad.log.seal import Part

# Building an error for every timed-out message is slow, so one step expires only about this many messages.
EXPIRED_MESSAGES = 2048

_NO_MESSAGES = Messages([], [], [], 0)
_OUTCOME_UNKNOWN = "a message with this ID is being written; retry the post or look up its outcome"
_CONFLICT_ADVICE = "check whether that record is an earlier attempt, and use a new ID only for a different event"
_CONFLICT = "ID {id!r} is already used at offset {offset} with a different payload or headers; " + _CONFLICT_ADVICE
_OTHER_HEADERS = "ID {id!r} is already used at offset {offset} with the same payload but different headers"
_NOT_COMPARED = (
    "ID {id!r} is already used at offset {offset} by another author, whose records only a reader can compare; "
    "use a new ID, or, if this client was renamed, add its old name to former_names in the tokens file"
)


@dataclass(slots=True)
class Post:
    """A post that is awaiting its response. ``end`` is the offset just past its last record.

    Admission fills in ``runs`` and ``errors``. It also clears ``messages`` to free memory, because the post may wait
    for a long time.
    """

    ticket: int
    messages: Messages
    author: str
    nodes: int  # the write concern
    deadline: float
    expected_size: int | None  # for a conditional post, the offset at which a new message must be stored
    has_more: bool
    error_if_new: ServiceError | None = None
    only_new: bool = False
    former_names: Sequence[str] = ()
    may_read: bool = False
    queried_ids: Sequence[str] = ()  # IDs currently being looked up on disk
    looked_up: set[str] = field(default_factory=set)  # IDs whose lookup has completed
    on_disk: dict[str, int] = field(default_factory=dict)  # offsets of the IDs that were found
    contents: dict[int, SaltedLeaf] = field(default_factory=dict)  # records to compare with, by offset
    runs: list[Run] = field(default_factory=list)
    errors: list[tuple[int, ServiceError]] = field(default_factory=list)  # (message index, error)
    comparisons: list[Comparison] = field(default_factory=list)
    end: int = 0


class _ParkedPost(NamedTuple):
    """A post whose duplicate check is waiting for the record with the same ID to be written to disk."""

    needed_size: int
    post: Post


class Posts:
    """The master's pending posts. Messages are assigned offsets at admission.

    The first queued message is always at the log's tip, so nothing else may be appended until the queue is empty.
    """

    def __init__(self, *, next_offset: int, recent_ids: int, greatest_id: str, waiting_frames: int) -> None:
        self.ids = RecentIds(limit=recent_ids, greatest_id=greatest_id)
        self.next_offset = next_offset  # offset of the next new message
        self.waiting_frames = waiting_frames  # maximum number of pending posts
        self.backlog = Backlog()

        # Stage 1: posts that may contain duplicates.
        self._held: dict[int, Post] = {}  # waiting for a disk read; keyed by ticket
        self._parked: list[_ParkedPost] = []  # waiting for a disk write
        self._parked_deadline = NEVER  # earliest deadline among the parked posts
        self._held_bytes = 0  # message bytes in held and parked posts

        # Stage 2: new messages that have not been batched yet.
        self._queue: deque[Part] = deque()
        self._queued_bytes = 0
        self.has_more = False  # Submit.has_more of the post that was queued last

        # Stage 3: posts waiting for their write concern, including posts whose messages are still queued.
        self._admitted: dict[int, Post] = {}  # by ticket
        self._waiting = Waiting()

    # --- admission ---------------------------------------------------------------------------------

    def submit(self, submit: Submit, *, stored_size: int) -> list[Effect]:
        """Admit a post immediately if all its IDs are known to be new; otherwise start the duplicate check."""
        if len(self._admitted) + len(self._held) + len(self._parked) >= self.waiting_frames:
            text = f"{self.waiting_frames} posts are already waiting for their write concern; try again later"
            return [Respond(submit.ticket, FrameResult(error=RateLimited(text, retry_after_s=0.1)))]
        post = Post(
            submit.ticket,
            submit.messages,
            submit.author,
            submit.nodes,
            submit.deadline,
            submit.expected_size,
            submit.has_more,
            submit.error_if_new,
            submit.only_new,
            submit.former_names,
            submit.may_read,
        )
        if post.expected_size is None and self.ids.all_new(submit.messages.ids):
            return self._admit_all(post)
        self.ids.hold(submit.ticket, stored_size=stored_size)
        self._held_bytes += submit.messages.size_bytes
        self.backlog.acquire(post.author, post.messages)
        return self._resolve(post, stored_size)

    def _admit_all(self, post: Post) -> list[Effect]:
        """Admit a post whose messages are all new, assigning them consecutive offsets."""
        if post.error_if_new is not None:
            return [Respond(post.ticket, FrameResult(error=post.error_if_new))]
        messages = post.messages
        post.runs.append(Run(0, len(messages), self.next_offset, duplicate=False))
        self._enqueue(messages, post)
        self._await_concern(post)
        return []

    def _enqueue(self, messages: Messages, post: Post) -> None:
        """Assign offsets to a post's new messages and queue them for the next batch."""
        author = post.author
        self.has_more = post.has_more
        self.ids.add(messages.ids, self.next_offset)
        self.next_offset += len(messages)
        self._queue.append(Part(messages, author))
        self._queued_bytes += messages.size_bytes
        self.backlog.acquire(author, messages)

    def _await_concern(self, post: Post) -> None:
        """Start waiting for a post's write concern, and free the data that was needed only for admission."""
        post.end = max(run.first_offset + run.count for run in post.runs)
        post.messages = _NO_MESSAGES
        post.looked_up.clear()
        post.on_disk.clear()
        post.contents.clear()
        self._admitted[post.ticket] = post
        self._waiting.add(post.ticket, nodes=post.nodes, size=post.end, deadline=post.deadline)

    def _resolve(self, post: Post, stored_size: int) -> list[Effect]:
        """Advance a post's duplicate check: look up its IDs, read the matching records, then admit it.

        After each disk operation, :meth:`ids_found`, :meth:`content_read` or :meth:`stored` calls this method again.
        """
        ids = post.messages.ids
        offsets = self._known_offsets(post)
        unknown = self.ids.maybe_older(filterfalse(offsets.__contains__, filterfalse(post.looked_up.__contains__, ids)))
        if unknown:
            post.queried_ids = unknown
            self._held[post.ticket] = post
            return [FindIds(post.ticket, unknown)]

        # The common case for random IDs: none of them was found on disk.
        if not offsets and post.expected_size is None and len(set(ids)) == len(ids):
            self._release(post)
            return self._admit_all(post)

        if post.only_new:
            self._release(post)
            return [Respond(post.ticket, FrameResult(error=Unavailable("not all IDs are new; post them separately")))]

        unread = sorted(set(offsets.values()) - post.contents.keys())
        if not unread:
            self._release(post)
            return self._admit_each(post, offsets)
        needed_size = unread[-1] + 1
        if needed_size > stored_size:
            self._parked.append(_ParkedPost(needed_size, post))
            self._parked_deadline = min(self._parked_deadline, post.deadline)
            return []
        self._held[post.ticket] = post
        return [ReadContent(post.ticket, unread)]

    def _release(self, post: Post) -> None:
        """Release the resources held for a post's duplicate check."""
        self.ids.release(post.ticket)
        self._held_bytes -= post.messages.size_bytes
        self.backlog.release(post.author, post.messages)

    def _known_offsets(self, post: Post) -> dict[str, int]:
        """Return the offsets of the post's IDs that are already in use.

        The in-memory cache takes precedence because it is more recent than the disk lookup.
        """
        return post.on_disk | self.ids.offsets_of(post.messages.ids)

    def _admit_each(self, post: Post, offsets: dict[str, int]) -> list[Effect]:
        """Admit a post, classifying each message as new, a duplicate or a conflict.

        For every ID in the post that is already in use, ``offsets`` must contain the record's offset, and the record
        must already have been read.
        """
        messages = post.messages
        new_indexes: list[int] = []
        first_use: dict[str, tuple[int, int]] = {}  # new ID -> (index, offset) of its first occurrence
        for index, message_id in enumerate(messages.ids):
            offset = offsets.get(message_id)
            if offset is not None:
                _compare_with_record(post, index, offset)
            elif message_id in first_use:  # a new ID that is repeated within the post
                earlier, offset = first_use[message_id]
                if _same_message(messages, index, earlier):
                    # Use a separate run, which must fail if the first message with this ID is rejected.
                    post.runs.append(Run(index, 1, offset, duplicate=True))
                elif messages.payloads[index] == messages.payloads[earlier]:
                    # As for a stored record. Otherwise, the result would depend on how a gateway combined its posts.
                    _add_conflict(post, index, offset, text=_OTHER_HEADERS, variant=ErrorVariant.OTHER_HEADERS)
                else:
                    _add_conflict(post, index, offset)
            else:
                offset = self.next_offset + len(new_indexes)
                first_use[message_id] = index, offset
                _add_to_runs(post.runs, index, offset, duplicate=False)
                new_indexes.append(index)
        if new_indexes and post.error_if_new is not None:
            return [Respond(post.ticket, FrameResult(error=post.error_if_new))]
        # The condition applies only to a new message, so the retry of a conditional post succeeds as a duplicate.
        if new_indexes and post.expected_size is not None and post.expected_size != self.next_offset:
            return [Respond(post.ticket, FrameResult(error=self._size_mismatch(post.expected_size)))]
        if new_indexes:
            self._enqueue(_select(messages, new_indexes), post)
        if post.runs:
            self._await_concern(post)
            return []
        return [Respond(post.ticket, FrameResult(errors=post.errors, comparisons=post.comparisons))]

    def _size_mismatch(self, expected_size: int) -> ServiceError:
        """Return the error for a conditional post whose ``expected_size`` does not match the next free offset.

        If the expected offset is assigned to a message that is still queued, the error is retryable. The queued message
        may yet be rejected, which would free the offset and let a later attempt of this post succeed.
        """
        first_queued_offset = self.next_offset - sum(len(part.messages) for part in self._queue)
        if first_queued_offset <= expected_size < self.next_offset:
            return Unavailable(f"another post is about to take offset {expected_size}; try again", retry_after_s=0.02)
        return SizeMismatch(
            f"expected_size is {expected_size}, but the log has {self.next_offset} records; reread the log and retry"
        )

    def ids_found(self, ticket: int, offsets: dict[str, int], *, stored_size: int) -> list[Effect]:
        """Resume a post with the result of FindIds, unless the post has completed in the meantime."""
        post = self._held.pop(ticket, None)
        if post is None:
            return []
        post.looked_up.update(post.queried_ids)  # the result covers only these IDs
        post.on_disk.update(offsets)
        post.queried_ids = ()
        return self._resolve(post, stored_size)

    def content_read(self, ticket: int, contents: dict[int, SaltedLeaf], *, stored_size: int) -> list[Effect]:
        """Resume a post with the result of ReadContent, unless the post has completed in the meantime."""
        post = self._held.pop(ticket, None)
        if post is None:
            return []
        post.contents.update(contents)
        return self._resolve(post, stored_size)

    def read_failed(self, ticket: int, text: str, *, in_record: bool = False) -> list[Effect]:
        """Fail a post because its duplicate check could not be completed. None of its messages is appended.

        Unless the lookup showed that all IDs are new, the outcome is reported as unknown, because an earlier attempt
        may have stored the messages. ``in_record`` means that an ID was found but its record is corrupt.
        """
        post = self._held.pop(ticket, None)
        if post is None:
            return []
        self._release(post)
        has_found_none = bool(post.queried_ids) and not in_record and not self._known_offsets(post)
        error = Unavailable(text) if has_found_none or post.only_new else OutcomeUnknown(text)
        return [Respond(ticket, FrameResult(error=error))]

    # --- the queue ---------------------------------------------------------------------------------

    @property
    def queued(self) -> bool:
        return bool(self._queue)

    @property
    def queue_bytes(self) -> int:
        """The total size in bytes of the messages that have not been batched yet."""
        return self._queued_bytes + self._held_bytes

    def take(self, *, max_bytes: int, max_records: int, tip: int = 0) -> list[Part]:
        """Dequeue the messages for the next batch: at least one complete post, plus as many more as fit.

        ``tip`` is the offset of the first message.
        """
        parts: list[Part] = []
        size = 0
        records = 0
        while self._queue:
            part = self._queue[0]
            part_bytes = part.messages.size_bytes
            if parts and (size + part_bytes > max_bytes or records + len(part.messages) > max_records):
                break
            self._queue.popleft()
            parts.append(part)
            size += part_bytes
            records += len(part.messages)
            self.backlog.appended(part.author, part.messages, end=tip + records)
        self._queued_bytes -= size
        return parts

    def stored(self, size: int) -> list[Effect]:
        """Resume the posts whose duplicate check was waiting for records below offset ``size`` to reach the disk."""
        self.ids.trim(stored_size=size)
        if not self._parked:
            return []
        ready = [parked.post for parked in self._parked if parked.needed_size <= size]
        if not ready:
            return []
        self._keep_parked([parked for parked in self._parked if parked.needed_size > size])
        return [effect for post in ready for effect in self._resolve(post, size)]

    # --- responses ---------------------------------------------------------------------------------

    def reached(self, sizes: Sequence[int]) -> list[Effect]:
        """Acknowledge the posts whose write concern is met, given the log size that each voter has on disk."""
        responses: list[Effect] = []
        for ticket in self._waiting.reached(sizes):
            post = self._admitted.pop(ticket)
            result = FrameResult(
                runs=post.runs, errors=post.errors, nodes=_nodes_with(post.end, sizes), comparisons=post.comparisons
            )
            responses.append(Respond(ticket, result))
        return responses

    def expired(self, now: float, sizes: Sequence[int]) -> list[Effect]:
        """Respond to the posts that have timed out, reporting each message's outcome where it is known.

        Stops after about EXPIRED_MESSAGES messages and leaves the remaining posts for the next call.
        """
        responses: list[Effect] = []
        message_count = 0
        while message_count < EXPIRED_MESSAGES:
            tickets = self._waiting.expired(now, at_most=1)
            if not tickets:
                break
            post = self._admitted.pop(tickets[0])
            message_count += sum(run.count for run in post.runs)
            responses.append(Respond(post.ticket, _timeout_result(post, sizes)))
        if now < self._parked_deadline:
            return responses
        expired = [parked.post for parked in self._parked if parked.post.deadline <= now]
        self._keep_parked([parked for parked in self._parked if parked.post.deadline > now])
        for post in expired:
            self._release(post)
            responses.append(Respond(post.ticket, FrameResult(error=OutcomeUnknown(_OUTCOME_UNKNOWN))))
        return responses

    def withdraw(self, tickets: Sequence[int]) -> list[Effect]:
        """Stop waiting for the write concern of these posts. Their messages remain queued or in the log."""
        self._waiting.discard(tickets)
        for ticket in tickets:
            self._admitted.pop(ticket, None)
        undecided = {ticket for ticket in tickets if self.ids.is_held(ticket)}  # duplicate check still running
        if undecided:
            parked_posts = [parked.post for parked in self._parked]
            for post in [*self._held.values(), *parked_posts]:
                if post.ticket in undecided:
                    post.deadline = 0.0  # expire as soon as the disk operation completes
        return []

    def author_of(self, ticket: int) -> str:
        """Return the author of the post identified by ``ticket`` if it is waiting for a disk read, or "" otherwise."""
        return self._held[ticket].author if ticket in self._held else ""

    def next_deadline(self) -> float:
        """Return when to call :meth:`expired`."""
        return min(self._waiting.next_deadline(), self._parked_deadline)

    def _keep_parked(self, remaining: list[_ParkedPost]) -> None:
        """Replace the list of parked posts and recompute its earliest deadline."""
        self._parked = remaining
        self._parked_deadline = min((parked.post.deadline for parked in remaining), default=NEVER)

    def reject_undecided(self, error: ServiceError) -> None:
        """Make the posts whose duplicate check is running fail if they turn out to contain a new message."""
        for post in [*self._held.values(), *(parked.post for parked in self._parked)]:
            post.error_if_new = error

    def reject_queued(self, error: ServiceError, *, tip: int) -> list[Effect]:
        """Reject all queued messages and free their offsets, starting at ``tip``.

        Queued messages have been neither written nor sent, so they are guaranteed not to be applied. The master calls
        this when its disk is full, during a switchover, and when it steps down.
        """
        for part in self._queue:
            self.ids.remove(part.messages.ids)
            self.backlog.release(part.author, part.messages)
        self._queue.clear()
        self._queued_bytes = 0
        self.next_offset = tip
        affected = [post for post in self._admitted.values() if post.end > tip]
        responses: list[Effect] = []
        for post in affected:
            responses += self._reject_new(post, error, tip)
        return responses + self._reject_parked(error, tip)

    def _reject_new(self, post: Post, error: ServiceError, tip: int) -> list[Effect]:
        """Reject a post's new messages. Duplicates of existing records keep waiting for the write concern."""
        ticket = post.ticket
        kept = [run for run in post.runs if run.first_offset + run.count <= tip]
        for position, (index, former_error) in enumerate(post.errors):
            # A conflict no longer applies if the message that caused it is being rejected.
            if former_error.offset is not None and former_error.offset >= tip:
                post.errors[position] = (index, error)
        for run in post.runs:
            if run.first_offset + run.count > tip:
                post.errors += [(index, error) for index in range(run.first_index, run.first_index + run.count)]
        if not kept:
            self._waiting.discard([ticket])
            del self._admitted[ticket]
            return [Respond(ticket, FrameResult(errors=post.errors, comparisons=post.comparisons))]
        post.runs = kept
        self._await_concern(post)
        return []

    def _reject_parked(self, error: ServiceError, tip: int) -> list[Effect]:
        """Reject the posts whose duplicate check was waiting for a queued message that has now been rejected.

        If a message's ID is already in a batch, its outcome is reported as unknown, because the batch may still be
        stored.
        """
        rejected = [parked.post for parked in self._parked if parked.needed_size > tip]
        self._keep_parked([parked for parked in self._parked if parked.needed_size <= tip])
        responses: list[Effect] = []
        for post in rejected:
            self._release(post)
            offsets = self._known_offsets(post)
            errors: list[tuple[int, ServiceError]] = []
            for index, message_id in enumerate(post.messages.ids):
                if message_id not in offsets:
                    errors.append((index, error))
                else:
                    errors.append((index, OutcomeUnknown(_OUTCOME_UNKNOWN)))
            responses.append(Respond(post.ticket, FrameResult(errors=errors)))
        return responses

    def abandon(self, error: ServiceError) -> list[Effect]:
        """Fail all pending posts with ``error`` because this node is no longer the master."""
        tickets = [*self._admitted, *self._held, *(parked.post.ticket for parked in self._parked)]
        self._waiting.clear()
        self._admitted.clear()
        self._held.clear()
        self._keep_parked([])
        self._held_bytes = 0
        self.backlog = Backlog()
        return [Respond(ticket, FrameResult(error=error)) for ticket in tickets]


def _nodes_with(end: int, sizes: Sequence[int]) -> int:
    """Return how many voters have all records below ``end`` on disk."""
    return sum(size >= end for size in sizes)


def _add_to_runs(runs: list[Run], index: int, offset: int, *, duplicate: bool) -> None:
    """Add a message to the last :class:`Run` in ``runs``, or start a new Run if it does not continue that one."""
    if runs:
        last = runs[-1]
        is_next = index == last.first_index + last.count and offset == last.first_offset + last.count
        if is_next and duplicate == last.duplicate:
            runs[-1] = Run(last.first_index, last.count + 1, last.first_offset, duplicate)
            return
    runs.append(Run(index, 1, offset, duplicate))


def _compare_with_record(post: Post, index: int, offset: int) -> None:
    """Classify a message whose ID is stored at ``offset`` as a duplicate, a conflict or erased."""
    stored = post.contents[offset]
    payload = post.messages.payloads[index]
    headers = post.messages.headers[index] if post.messages.headers else NO_HEADERS
    names = (post.author, *post.former_names)
    is_own = _author_of(stored).decode() in names
    may_compare = is_own or post.may_read
    if stored.is_erased:
        _add_erased(post, index, offset, is_foreign=not is_own)
    elif may_compare and _same_content(payload, headers, stored, is_own=is_own):
        _add_to_runs(post.runs, index, offset, duplicate=True)
        if not is_own:
            post.comparisons.append(Comparison(post.messages.ids[index], offset, is_conflict=False))
    elif _is_resubmitted(payload, headers, stored, names=names):
        _add_to_runs(post.runs, index, offset, duplicate=True)
    elif is_own and _same_payload(payload, stored):
        _add_conflict(post, index, offset, text=_OTHER_HEADERS, variant=ErrorVariant.OTHER_HEADERS)
    else:
        _add_conflict(post, index, offset, text=_CONFLICT if may_compare else _NOT_COMPARED)


def _add_conflict(post: Post, index: int, offset: int, *, text: str = _CONFLICT, variant: str = "") -> None:
    """Fail a message because the record at ``offset`` already uses its ID."""
    message_id = post.messages.ids[index]
    error = IdConflict(text.format(id=message_id, offset=offset), offset=offset, variant=variant)
    post.errors.append((index, error))
    post.comparisons.append(Comparison(message_id, offset, is_conflict=True))


def _add_erased(post: Post, index: int, offset: int, *, is_foreign: bool) -> None:
    """Fail a message whose ID belongs to an erased record. Without the salt, a retry looks like a corrected version."""
    message_id = post.messages.ids[index]
    error = Erased(f"ID {message_id!r} belongs to the erased record at offset {offset}", offset=offset)
    post.errors.append((index, error))
    if is_foreign:
        error.variant = ErrorVariant.OTHER_AUTHOR
        post.comparisons.append(Comparison(message_id, offset, is_conflict=True))


def _timeout_result(post: Post, sizes: Sequence[int]) -> FrameResult:
    """Return the result of a timed-out post. Some of its messages may have met the write concern."""
    met_size = sizes[post.nodes - 1]
    met_runs: list[Run] = []
    errors = list(post.errors)
    for run in post.runs:
        met_count = min(max(0, met_size - run.first_offset), run.count)
        if met_count:
            met_runs.append(replace(run, count=met_count))
        for position in range(met_count, run.count):
            error = _timeout_error(post.nodes, run.first_offset + position, sizes)
            errors.append((run.first_index + position, error))
    nodes = min((_nodes_with(run.first_offset + run.count, sizes) for run in met_runs), default=0)
    return FrameResult(runs=met_runs, errors=errors, nodes=nodes, comparisons=post.comparisons)


def _timeout_error(write_concern: int, offset: int, sizes: Sequence[int]) -> ServiceError:
    """Return the error for a timed-out message.

    The error is WriteConcernTimeout if the record is on the master's disk, and OutcomeUnknown otherwise.
    """
    nodes = _nodes_with(offset + 1, sizes)
    if not nodes:
        return OutcomeUnknown(
            f"the record is not on the master's disk yet; its offset will be {offset} if it is stored"
        )
    text = f"the record is in the log at offset {offset}, but only on {nodes} of the {write_concern} requested nodes"
    return WriteConcernTimeout(text, offset=offset, nodes=nodes)


def _select(messages: Messages, indexes: Sequence[int]) -> Messages:
    """Return only the messages with these indexes."""
    payloads = [messages.payloads[i] for i in indexes]
    headers = [messages.headers[i] for i in indexes] if messages.headers else []
    size_bytes = sum(map(len, payloads)) + sum(map(len, headers))
    return Messages([messages.ids[i] for i in indexes], payloads, headers, size_bytes)


def _same_message(messages: Messages, index: int, other: int) -> bool:
    """Return whether two messages in the same post have the same content.

    See :func:`_same_content` for how encrypted messages are compared.
    """
    headers = messages.headers
    if headers and headers[index] != headers[other]:
        return False
    payload = messages.payloads[index]
    other_payload = messages.payloads[other]
    if payload == other_payload:
        return True
    return len(payload) == len(other_payload) and bool(headers) and is_marked_encrypted(headers[index])


def _same_content(payload: bytes, headers: bytes, stored: SaltedLeaf, *, is_own: bool) -> bool:
    """Return whether a message has the same payload and headers as a stored record.

    Encrypted messages are a special case, because encrypting a message again changes its payload. Their headers include
    a tag derived from the plaintext, so equal headers count as a match. Since anyone can copy a tag, this applies only
    to the poster's own records.
    """
    version, _, _, _, length, _, stored_headers_digest, _, _ = LEAF_HEAD.unpack_from(stored.leaf)
    # The headers come first, so that the time taken says nothing about the payload of a record with other headers.
    if headers_digest(version, stored.salt, headers) != stored_headers_digest or len(payload) != length:
        return False
    return _same_payload(payload, stored) or (is_own and is_marked_encrypted(headers))


def _is_resubmitted(payload: bytes, headers: bytes, stored: SaltedLeaf, *, names: Sequence[str]) -> bool:
    """Return whether a record is this message, reposted from quarantine for an author with one of these names."""
    for name in names:
        labeled = resubmitted_headers(headers, author=name)
        if labeled is not None and _same_content(payload, labeled, stored, is_own=False):
            return True
    return False


def _same_payload(payload: bytes, stored: SaltedLeaf) -> bool:
    *_, payload_digest, _, _, _ = LEAF_HEAD.unpack_from(stored.leaf)
    return bool(sha256(stored.salt + payload).digest() == payload_digest)


def _author_of(stored: SaltedLeaf) -> bytes:
    *_, id_length, _ = LEAF_HEAD.unpack_from(stored.leaf)
    return stored.leaf[LEAF_HEAD.size + id_length :]
