"""Stagger campaigns so that usually only the best candidate runs.

When a master fails, all workers notice at about the same time, and each ranks itself against the others using their
PreVote replies. The best candidate waits a fraction of a heartbeat. The others wait RANK_DELAY_HEARTBEATS longer, by
which time they have normally heard from the new master. If two nodes campaign anyway, the only cost is a delay
(docs/internals/adr/0029).

In a reply, ``granted`` means that the node is not in contact with a master, and ``gave_up`` means that it has a fault
or recently failed as master.
"""

from __future__ import annotations

from hashlib import sha256

from replicad.core.messages import PreVoteReply
from replicad.core.poll import Replies
from replicad.core.settings import CoreSettings

RANK_DELAY_HEARTBEATS = 2
MAX_LAG_RECORDS = 10_000  # a node further behind than this would delay the failover while it catches up


def campaign_delay_s(settings: CoreSettings, replies: Replies) -> float:
    """Return how long to wait before campaigning, once a majority has granted the pre-vote.

    ``replies`` must include this node's own reply.
    """
    this_node = replies[settings.node]
    # A node reports priority 0 if it would not campaign automatically.
    willing = [reply for reply in replies.values() if reply.priority]
    candidates = [reply for reply in willing if reply.granted]
    if this_node.gave_up and any(not reply.gave_up for reply in willing):
        # Go last, even behind nodes that have not yet noticed that the master is gone.
        extra_heartbeats = 2 * RANK_DELAY_HEARTBEATS
    elif _another_campaigns(this_node, replies) or _yields_after_tie(this_node, replies):
        extra_heartbeats = RANK_DELAY_HEARTBEATS
    elif len(candidates) == 1 and replies.keys() >= set(settings.voter_list):
        return 0.0  # all voters have replied, and there is no other candidate
    elif _best(candidates, replies) is this_node:
        extra_heartbeats = 0
    else:
        extra_heartbeats = RANK_DELAY_HEARTBEATS
    return settings.heartbeat_s * (_jitter(this_node) + extra_heartbeats)


def bootstrap_delay_s(settings: CoreSettings, this_node: PreVoteReply) -> float:
    """Return how long to wait before retrying the creation of a new log.

    The delay varies by node, so that two nodes do not keep colliding if ``init`` was run on both by mistake.
    """
    return RANK_DELAY_HEARTBEATS * settings.heartbeat_s * _jitter(this_node)


def _best(candidates: list[PreVoteReply], replies: Replies) -> PreVoteReply:
    """Return the highest-ranked candidate. Given the same replies, every node chooses the same candidate."""
    longest_size = max(reply.size for reply in replies.values())

    def sort_key(reply: PreVoteReply) -> tuple[bool, bool, int, int, int, str]:
        lags = reply.size < longest_size - MAX_LAG_RECORDS
        # The smallest key wins. Prefer no fault, low lag, high priority and the most recent log; break ties by name.
        return reply.gave_up, lags, -reply.priority, -reply.last_epoch, -reply.size, reply.node

    return min(candidates, key=sort_key)


def _another_campaigns(this_node: PreVoteReply, replies: Replies) -> bool:
    """Return whether another node is already campaigning for a higher epoch."""
    return any(
        reply.promised_to == reply.node and reply.promised_epoch > this_node.promised_epoch
        for reply in replies.values()
    )


def _yields_after_tie(this_node: PreVoteReply, replies: Replies) -> bool:
    """Return whether this node should yield to an unreachable rival that campaigned for the same epoch.

    Because the two nodes cannot reach each other to compare ranks, the tie goes to the node whose name sorts first.
    Each node learns its rival's name from the other voters' replies.
    """
    rivals = {reply.promised_to for reply in replies.values() if reply.promised_epoch == this_node.promised_epoch}
    took_epoch = not this_node.promised_to  # a worker omits the name when reporting a promise to itself
    return took_epoch and any(rival and rival < this_node.node and rival not in replies for rival in rivals)


def _jitter(this_node: PreVoteReply) -> float:
    """Return a number from 0 to 1 that differs by node and attempt, so that two nodes do not tie repeatedly."""
    digest = sha256(f"{this_node.node} {this_node.promised_epoch}".encode()).digest()
    return int.from_bytes(digest[:4], "big") / 2**32
