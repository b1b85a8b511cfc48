"""Rules that master and worker share: which callers a node accepts, and what it reports about itself.

A caller sends PreVote to ask for a node's state, or Prepare to become its master. A node that accepts a Prepare
*promises* that epoch (the master's term), and refuses lower ones from then on. The *log id* is random for each new or
restored log. A log's *tip* is its size with the records that are not on disk yet.
"""

from __future__ import annotations

from replicad.core.local_log import LocalLog
from replicad.core.messages import Prepare, PreVote, PreVoteReply, Refused
from replicad.core.settings import CoreSettings


def pre_vote(settings: CoreSettings, log: LocalLog, now: float) -> PreVote:
    """Return this node's PreVote."""
    return PreVote(
        cluster=settings.cluster,
        node=settings.node,
        start_id=settings.start_id,
        uptime_ms=settings.uptime_ms(now),
        log_id=log.membership.log_id,
        size=log.tip,
    )


def pre_vote_reply(settings: CoreSettings, log: LocalLog, now: float, *, epoch: int, promised_to: str) -> PreVoteReply:
    """Return the part of an answer to a PreVote that does not depend on the node's role."""
    return PreVoteReply(
        settings.node,
        epoch,
        promised_to,
        log.last_epoch,
        log.stored_size,
        partial=log.membership.partial,
        log_id=log.membership.log_id,
        start_id=settings.start_id,
        uptime_ms=settings.uptime_ms(now),
        begin=log.begin,
    )


def caller_refusal(settings: CoreSettings, log: LocalLog, frame: PreVote | Prepare) -> Refused | None:
    """Return the refusal of a node of another cluster or log, or of an unknown one; None to accept it.

    A node without records belongs to no log yet.

    These refusals have nothing to do with epochs, so they name none: ``promised_epoch`` is 0.
    """
    if isinstance(frame, PreVote):
        caller = frame.node
        caller_has_log = frame.size > 0
    else:
        caller = frame.master
        caller_has_log = True  # a master without records is about to write one
    if frame.cluster != settings.cluster:
        return Refused(
            "cluster", f"this node belongs to cluster {settings.cluster!r}, not {frame.cluster!r}", promised_epoch=0
        )
    if caller_has_log and log.tip and frame.log_id != log.membership.log_id:
        text = (
            f"{settings.node} has log {log.membership.log_id:016x}, and {caller} has log {frame.log_id:016x}: one of "
            "them was restored or belongs to another cluster; correct the addresses under nodes, or run `replicad-cli "
            "reset --follow NODE` on the node with the wrong log"
        )
        return Refused("log", text, promised_epoch=0)
    if caller not in settings.workers:
        return Refused("unknown", f"{caller!r} is not listed under nodes in this node's config", promised_epoch=0)
    return None


def epoch_refusal(prepare: Prepare, *, epoch: int, promised_to: str) -> str:
    """Return why a node that has promised ``epoch`` refuses this Prepare; "" to accept it.

    An epoch has at most one master. So the promised epoch is accepted again only from the same node, which has
    reconnected.
    """
    promised = f"promised to {promised_to}" if promised_to else "promised"
    if prepare.epoch < epoch:
        return f"epoch {prepare.epoch} is outdated: epoch {epoch} is already {promised}"
    if prepare.epoch == epoch and prepare.master != promised_to:
        return f"epoch {epoch} is already {promised}"
    return ""


def behind_begin_text(node: str, begin: int) -> str:
    """Return why a node cannot become the master if it lacks records that ``node`` has dropped."""
    return f"this node lacks records below offset {begin}, which {node} has dropped: run `replicad-cli promote {node}`"
