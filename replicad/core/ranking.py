"""Decide how long a node waits before it campaigns, so that usually only the best one does.

When a master fails, all workers notice it at about the same time. Each ranks itself against the others by their replies
to its PreVotes. The best one waits for a part of a heartbeat, and the others RANK_DELAY_HEARTBEATS longer: by then they
normally hear the new master. If two campaign all the same, that costs only time (docs/understand/adr/0029).

To *campaign*, a node takes a new epoch (a term as master), promises it to itself, and asks the others to promise it
too. In a reply, ``granted`` means that the node hears no master, and ``gave_up`` that it has a fault or has just failed
as master.
"""

from __future__ import annotations

from hashlib import sha256

from replicad.core.messages import PreVoteReply
from replicad.core.poll import Replies
from replicad.core.settings import CoreSettings

RANK_DELAY_HEARTBEATS = 2
MAX_LAG_RECORDS = 10_000  # a node that lags by more records would delay the failover while it fetches them


def campaign_delay_s(settings: CoreSettings, replies: Replies) -> float:
    """Return how long to wait once a majority hears no master. ``replies`` includes this node's own."""
    this_node = replies[settings.node]
    # A node reports priority 0 if it would not campaign by itself.
    willing = [reply for reply in replies.values() if reply.priority]
    candidates = [reply for reply in willing if reply.granted]
    if this_node.gave_up and any(not reply.gave_up for reply in willing):
        # Go last, even after a node that has not noticed the master's end yet.
        extra_heartbeats = 2 * RANK_DELAY_HEARTBEATS
    elif _another_campaigns(this_node, replies) or _yields_after_tie(this_node, replies):
        extra_heartbeats = RANK_DELAY_HEARTBEATS
    elif len(candidates) == 1 and replies.keys() >= set(settings.voter_list):
        return 0.0  # all voters have replied, and none of them is a rival
    elif _best(candidates, replies) is this_node:
        extra_heartbeats = 0
    else:
        extra_heartbeats = RANK_DELAY_HEARTBEATS
    return settings.heartbeat_s * (_jitter(this_node) + extra_heartbeats)


def bootstrap_delay_s(settings: CoreSettings, this_node: PreVoteReply) -> float:
    """Return how long to wait before another attempt to begin a new log.

    An operator may have run ``init`` on two nodes by mistake. They must try again at different times.
    """
    return RANK_DELAY_HEARTBEATS * settings.heartbeat_s * _jitter(this_node)


def _best(candidates: list[PreVoteReply], replies: Replies) -> PreVoteReply:
    """Return the candidate with the highest rank. All nodes with the same replies get the same result."""
    longest_size = max(reply.size for reply in replies.values())

    def sort_key(reply: PreVoteReply) -> tuple[bool, bool, int, int, int, str]:
        lags = reply.size < longest_size - MAX_LAG_RECORDS
        # The smallest key wins: no fault, little lag, high priority, the most recent log, and last the name.
        return reply.gave_up, lags, -reply.priority, -reply.last_epoch, -reply.size, reply.node

    return min(candidates, key=sort_key)


def _another_campaigns(this_node: PreVoteReply, replies: Replies) -> bool:
    """Return whether another node has already promised a higher epoch to itself."""
    return any(
        reply.promised_to == reply.node and reply.promised_epoch > this_node.promised_epoch
        for reply in replies.values()
    )


def _yields_after_tie(this_node: PreVoteReply, replies: Replies) -> bool:
    """Return whether this node took the same epoch as a node that it cannot reach and whose name sorts first.

    The two cannot compare their ranks. Each learns the other's name from a voter that promised it the epoch.
    """
    rivals = {reply.promised_to for reply in replies.values() if reply.promised_epoch == this_node.promised_epoch}
    took_epoch = not this_node.promised_to  # a worker reports a promise to itself without the name
    return took_epoch and any(rival and rival < this_node.node and rival not in replies for rival in rivals)


def _jitter(this_node: PreVoteReply) -> float:
    """Return a number from 0 to 1 that differs by node and attempt, so that two nodes do not tie repeatedly."""
    digest = sha256(f"{this_node.node} {this_node.promised_epoch}".encode()).digest()
    return int.from_bytes(digest[:4], "big") / 2**32
