"""Poll a worker's peers with PreVotes and keep their replies until they expire.

A PreVote is a read-only query of a node's state, chiefly whether it is still in contact with a master.
:mod:`replicad.core.election` decides when to poll and acts on the replies.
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
    """This node's outgoing streams and each peer's latest reply or rejection."""

    def __init__(self) -> None:
        self._connected: set[str] = set()
        self._awaiting_reply_since: dict[str, float] = {}
        self._replies: dict[str, _KeptReply] = {}
        self._rejections: dict[str, Refused] = {}  # kept after the stream closes, until the peer replies

    def up(self, peer: str) -> None:
        """Include a newly connected peer in the next poll."""
        self._connected.add(peer)

    def down(self, peer: str) -> None:
        """Discard a disconnected peer's reply, because the peer may be down and must not count toward a majority."""
        self._connected.discard(peer)
        self._awaiting_reply_since.pop(peer, None)
        self._replies.pop(peer, None)

    def send_pre_votes(self, pre_vote: PreVote, now: float, *, timeout_s: float) -> list[Effect]:
        """Close unresponsive streams, which may have broken silently, and send a PreVote on the rest."""
        effects: list[Effect] = []
        for peer, since in list(self._awaiting_reply_since.items()):
            if now >= since + timeout_s:
                self.down(peer)
                effects.append(Hangup(peer, "silent"))
        for peer in sorted(self._connected):
            self._awaiting_reply_since.setdefault(peer, now)
            effects.append(Send(peer, pre_vote))
        return effects

    # --- replies -----------------------------------------------------------------------------------

    def responded(self, peer: str) -> None:
        """Clear a peer's reply timer and any earlier rejection. Call this for every reply, even a stale one."""
        self._awaiting_reply_since.pop(peer, None)
        self._rejections.pop(peer, None)

    def keep(self, reply: PreVoteReply, settings: CoreSettings, now: float) -> None:
        """Store a reply with a short expiry time."""
        asked_at = settings.started_at + reply.asked_ms / 1000
        # The second limit is for a reply that was delayed in the network, or while this process was paused.
        valid_until = min(now + REPLY_VALID_HEARTBEATS * settings.heartbeat_s, asked_at + settings.failover_s)
        self._replies[reply.node] = _KeptReply(reply, valid_until)

    def forget_replies(self) -> None:
        """Discard all replies, so that a promotion or switchover is not decided on outdated information."""
        self._replies.clear()

    def fresh_replies(self, now: float) -> Replies:
        """Return the replies that have not expired."""
        return {node: kept.reply for node, kept in self._replies.items() if now <= kept.valid_until}

    def latest_replies(self) -> list[PreVoteReply]:
        """Return the latest reply on each stream, even if it has expired."""
        return [kept.reply for kept in self._replies.values()]

    # --- rejections --------------------------------------------------------------------------------

    def rejected(self, peer: str, rejection: Refused) -> None:
        """Stop polling a peer that rejected this node, and keep the reason for the status output."""
        self.down(peer)
        self._rejections[peer] = rejection

    def is_unknown_to(self, peer: str) -> bool:
        """Return whether ``peer`` rejected this node because the peer's config does not list it."""
        return peer in self._rejections and self._rejections[peer].reason == "unknown"

    def rejection_messages(self, *, has_records: bool) -> list[str]:
        """Return status messages that explain why peers have rejected this node.

        If this node's log is empty and a peer does not recognize it, the message says that the peer's config does not
        list it yet. If the log has records, this node may have been removed instead, so the peer's own message is
        shown.
        """
        texts = []
        not_listing = []
        for peer in sorted(self._rejections):
            if self.is_unknown_to(peer) and not has_records:
                not_listing.append(peer)
            else:
                texts.append(f"rejected by {peer}: {self._rejections[peer].text}")
        if not_listing:
            texts.append(voters_text.not_listed(not_listing))
        return texts
