"""Rules shared by master and worker: which peers a node accepts and what it reports about itself.

A peer sends PreVote to query a node's state, or Prepare to become its master. By accepting a Prepare, the node promises
to reject all lower epochs.
"""

from __future__ import annotations

from replicad.core.local_log import LocalLog
from replicad.core.messages import Prepare, PreVote, PreVoteReply, Refused
from replicad.core.settings import CoreSettings


def pre_vote(settings: CoreSettings, log: LocalLog, now: float) -> PreVote:
    """Build the PreVote frame that this node sends to its peers."""
    return PreVote(
        cluster=settings.cluster,
        node=settings.node,
        start_id=settings.start_id,
        uptime_ms=settings.uptime_ms(now),
        log_id=log.membership.log_id,
        size=log.tip,
    )


def pre_vote_reply(settings: CoreSettings, log: LocalLog, now: float, *, epoch: int, promised_to: str) -> PreVoteReply:
    """Return a PreVoteReply with the role-independent fields filled in."""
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


def caller_rejection(settings: CoreSettings, log: LocalLog, frame: PreVote | Prepare) -> Refused | None:
    """Return a rejection if the peer is unknown or belongs to a different cluster or log, or None to accept it.

    Log IDs are compared only if both nodes have a log. The rejection's ``promised_epoch`` is always 0, because these
    checks do not involve epochs.
    """
    if isinstance(frame, PreVote):
        caller = frame.node
        caller_has_log = frame.size > 0
    else:
        caller = frame.master
        caller_has_log = True  # a master with an empty log is about to write its first record
    if frame.cluster != settings.cluster:
        return Refused(
            "cluster", f"this node belongs to cluster {settings.cluster!r}, not {frame.cluster!r}", promised_epoch=0
        )
    if caller_has_log and log.tip and frame.log_id != log.membership.log_id:
        text = (
            f"{settings.node} has log {log.membership.log_id:016x}, but {caller} has log {frame.log_id:016x}: one of "
            "them was restored or belongs to another cluster; fix the addresses under `nodes`, or run `replicad-cli "
            "reset --follow NODE` on the node with the wrong log"
        )
        return Refused("log", text, promised_epoch=0)
    if caller not in settings.workers:
        return Refused("unknown", f"{caller!r} is not listed under `nodes` in this node's config", promised_epoch=0)
    return None


def epoch_rejection(prepare: Prepare, *, epoch: int, promised_to: str) -> str:
    """Return why a node that has promised ``epoch`` must reject this Prepare, or "" to accept it.

    An epoch has at most one master, so a Prepare for the promised epoch is accepted only when that master reconnects.
    """
    promised = f"promised to {promised_to}" if promised_to else "promised"
    if prepare.epoch < epoch:
        return f"epoch {prepare.epoch} is outdated: epoch {epoch} is already {promised}"
    if prepare.epoch == epoch and prepare.master != promised_to:
        return f"epoch {epoch} is already {promised}"
    return ""


def behind_start_offset_text(node: str, begin: int) -> str:
    """Return the message for a candidate that is missing records that the peer ``node`` has already deleted."""
    return (
        f"this node is missing records below offset {begin}, which {node} has deleted: "
        f"run `replicad-cli promote {node}`"
    )
