"""A record of every message that the simulated clients posted, and its outcome."""

from __future__ import annotations

from dataclasses import dataclass, field

from replicad.log.record import Messages

Content = tuple[str, bytes, bytes]  # ID, payload, encoded headers


@dataclass(slots=True, eq=False)
class Message:
    """A client's message, which may be posted several times.

    ``open_posts`` counts the posts that reached a master and have not been rejected with applied=no.
    """

    content: Content
    posts: int = 0  # number of posts that reached a master
    open_posts: int = 0
    settled: bool = False  # the client knows the outcome

    @property
    def id(self) -> str:
        return self.content[0]

    @property
    def may_be_applied(self) -> bool:
        return self.open_posts > 0

    def posted(self) -> None:
        self.posts += 1
        self.open_posts += 1

    def refused(self) -> None:
        """Record that a post of this message was rejected with applied=no."""
        self.open_posts -= 1


@dataclass(slots=True, eq=False)
class Attempt:
    """A single attempt to post a frame of messages."""

    messages: list[Message]
    nodes: int
    deadline: float
    good: set[int] = field(default_factory=set)  # indexes of the messages acknowledged with an offset

    def concluded(self, index: int) -> None:
        self.good.add(index)

    def frame(self) -> Messages:
        headers = [message.content[2] for message in self.messages]
        payloads = [message.content[1] for message in self.messages]
        size_bytes = sum(map(len, payloads)) + sum(map(len, headers))
        return Messages([m.id for m in self.messages], payloads, headers if any(headers) else [], size_bytes)


class History:
    """All messages in a run, keyed by content."""

    def __init__(self) -> None:
        self.messages: dict[Content, Message] = {}

    def message(self, content: Content) -> Message:
        """Return the message with this content, creating it if necessary."""
        return self.messages.setdefault(content, Message(content))

    def fault_of_record(self, content: Content) -> str | None:
        """Return the reason why this content must not be committed, or None if it may be."""
        message = self.messages.get(content)
        if message is None:
            return "nobody posted that content"
        if not message.may_be_applied:
            return "every post of it was answered applied=no"
        return None
