"""A worker's poll of the other nodes: it sends them PreVotes, and keeps their replies while these are fresh.

A PreVote asks a node for its state, above all whether it still hears a master. It changes nothing on that node.
:mod:`replicad.core.election` decides when to ask, and what follows from the replies.
"""

from __future__ import annotations

from typing import NamedTuple

from replicad.core import voters_text
from replicad.core.effects import Effect, Hangup, Send
from replicad.core.messages import PreVote, PreVoteReply, Refused
from replicad.core.settings import CoreSettings

REPLY_VALID_HEARTBEATS = 2

Replies = dict[str, PreVoteReply]  # by node


class _KeptReply(NamedTuple):
    reply: PreVoteReply
    valid_until: float


class Poll:
    """The streams that this node has opened to the others, and the latest reply or refusal of each node."""

    def __init__(self) -> None:
        self._connected: set[str] = set()
        self._unanswered_since: dict[str, float] = {}
        self._replies: dict[str, _KeptReply] = {}
        self._refusals: dict[str, Refused] = {}  # each outlasts its stream, until that node replies

    def up(self, peer: str) -> None:
        """Note that a stream to this node is open, so that it gets the next PreVote."""
        self._connected.add(peer)

    def down(self, peer: str) -> None:
        """Forget a stream and its reply: the node may be dead, and must not count for a majority."""
        self._connected.discard(peer)
        self._unanswered_since.pop(peer, None)
        self._replies.pop(peer, None)

    def ask(self, pre_vote: PreVote, now: float, *, timeout_s: float) -> list[Effect]:
        """Send a PreVote on each stream. First end those without a reply: a broken connection may go unnoticed."""
        effects: list[Effect] = []
        for peer, since in list(self._unanswered_since.items()):
            if now >= since + timeout_s:
                self.down(peer)
                effects.append(Hangup(peer, "silent"))
        for peer in sorted(self._connected):
            self._unanswered_since.setdefault(peer, now)
            effects.append(Send(peer, pre_vote))
        return effects

    # --- replies -----------------------------------------------------------------------------------

    def answered(self, peer: str) -> None:
        """Note that a node answers and accepts this one, even if its reply is too old to keep."""
        self._unanswered_since.pop(peer, None)
        self._refusals.pop(peer, None)

    def keep(self, reply: PreVoteReply, settings: CoreSettings, now: float) -> None:
        """Count a reply for a short time."""
        asked_at = settings.started_at + reply.asked_ms / 1000
        # The second limit is for a reply that was delayed in the network, or while this process was paused.
        valid_until = min(now + REPLY_VALID_HEARTBEATS * settings.heartbeat_s, asked_at + settings.failover_s)
        self._replies[reply.node] = _KeptReply(reply, valid_until)

    def forget_replies(self) -> None:
        """Drop all replies: a promotion or switchover must be decided by what the nodes say after its request."""
        self._replies.clear()

    def fresh_replies(self, now: float) -> Replies:
        """Return the replies that still count."""
        return {node: kept.reply for node, kept in self._replies.items() if now <= kept.valid_until}

    def latest_replies(self) -> list[PreVoteReply]:
        """Return the latest reply on each stream, however old it is."""
        return [kept.reply for kept in self._replies.values()]

    # --- refusals ----------------------------------------------------------------------------------

    def refused(self, peer: str, refusal: Refused) -> None:
        """Stop asking a node that has refused this one, and keep its reason for the status."""
        self.down(peer)
        self._refusals[peer] = refusal

    def is_unknown_to(self, peer: str) -> bool:
        """Return whether that node has refused this one because its config does not list it."""
        return peer in self._refusals and self._refusals[peer].reason == "unknown"

    def refusal_texts(self, *, has_records: bool) -> list[str]:
        """Describe the refusals for the status.

        If the others do not know a node without records, it is "not listed yet". One with records may have been
        removed, so it shows their own words.
        """
        texts = []
        not_listing = []
        for peer in sorted(self._refusals):
            if self.is_unknown_to(peer) and not has_records:
                not_listing.append(peer)
            else:
                texts.append(f"{peer} refuses: {self._refusals[peer].text}")
        if not_listing:
            texts.append(voters_text.not_listed(not_listing))
        return texts
