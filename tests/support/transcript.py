"""Format core effects as lines of text, so that tests read as transcripts."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from replicad.core.effects import (
    Confirmed,
    DropTail,
    Effect,
    FindIds,
    Follow,
    Forked,
    Hangup,
    Lead,
    LogEvent,
    ReadBatches,
    ReadContent,
    ReadRoot,
    Respond,
    Send,
    StateChanged,
    Stop,
    StoreBatch,
    StorePromise,
    SwitchoverEnded,
)
from replicad.core.messages import (
    Ack,
    AppendBatch,
    Fetch,
    Heartbeat,
    MasterFrame,
    Ping,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    Refused,
    RootAnswer,
    RootQuery,
    Supply,
    TimeoutNow,
    Truncate,
    Truncated,
    WorkerFrame,
)
from replicad.errors import ServiceError
from replicad.log.batch import Batch
from replicad.log.results import FrameResult


def show_all(effects: Sequence[Effect]) -> list[str]:
    """Return one line per effect, omitting log events."""
    return [show(effect) for effect in effects if not isinstance(effect, LogEvent)]


def show(effect: Effect) -> str:
    """Format an effect: ``disk: ...`` for the store, ``NODE < ...`` for sent frames."""
    return _EFFECTS[type(effect)](effect)


def show_frame(frame: MasterFrame | WorkerFrame) -> str:
    return _FRAMES[type(frame)](frame)


def show_batch(batch: Batch) -> str:
    return f"{batch.first_offset}..{batch.end} e{batch.epoch}"


def show_result(result: FrameResult) -> str:
    """Format runs as ``[0-2]@5 new``, errors as ``[1] 504@7 on 2``, then the number of nodes."""
    if result.error is not None:
        return f"all {show_error(result.error)}"
    parts = [
        f"{_span(run.first_index, run.count)}@{run.first_offset} {'duplicate' if run.duplicate else 'new'}"
        for run in result.runs
    ]
    parts += [f"[{index}] {show_error(error)}" for index, error in result.errors]
    if result.runs:
        parts.append(f"on {result.nodes}")
    return ", ".join(parts)


def show_error(error: ServiceError) -> str:
    text = f"{error.name} applied={error.applied}"
    if error.offset is not None:
        text += f" @{error.offset}"
    if error.nodes:
        text += f" on {error.nodes}"
    return text


def _flags(value: object, *names: str) -> str:
    return "".join(f", {name}" for name in names if getattr(value, name))


def _span(first: int, count: int) -> str:
    return f"[{first}]" if count == 1 else f"[{first}-{first + count - 1}]"


def _show_confirmed(effect: Confirmed) -> str:
    if effect.error is None:
        return f"confirmed #{effect.ticket}"
    return f"not confirmed #{effect.ticket}: {show_error(effect.error)}"


def _show_switchover_ended(effect: SwitchoverEnded) -> str:
    if effect.error is None:
        return f"switchover #{effect.ticket} to {effect.to}"
    return f"switchover #{effect.ticket} failed: {effect.error}"


def _show_supply(frame: Supply) -> str:
    return f"supply {' '.join(map(show_batch, frame.batches)) or 'nothing'} of {frame.size}"


_EFFECTS: dict[type, Callable[..., str]] = {
    StorePromise: lambda effect: (
        f"disk: promise {effect.epoch} to {effect.master}{_flags(effect.membership, 'partial', 'bootstrap')}"
    ),
    StoreBatch: lambda effect: f"disk: store {show_batch(effect.append.batch)} commit={effect.commit_size}",
    DropTail: lambda effect: f"disk: truncate to {effect.size}",
    ReadBatches: lambda effect: f"disk: read {effect.from_offset}..{effect.until_offset} for {effect.peer}",
    ReadRoot: lambda effect: f"disk: root at {effect.size} for {effect.peer}",
    FindIds: lambda effect: f"disk: find {','.join(effect.ids)} for #{effect.ticket}",
    ReadContent: lambda effect: f"disk: content of {','.join(map(str, effect.offsets))} for #{effect.ticket}",
    Send: lambda effect: f"{effect.peer} < {show_frame(effect.frame)}",
    Hangup: lambda effect: f"hang up {effect.peer}: {effect.reason}",
    Respond: lambda effect: f"answer #{effect.ticket}: {show_result(effect.result)}",
    Confirmed: _show_confirmed,
    SwitchoverEnded: _show_switchover_ended,
    Stop: lambda effect: f"stop: {effect.event}",
    Lead: lambda effect: f"become master above e{effect.above_epoch}{_flags(effect, 'bootstrap', 'accept_data_loss')}",
    Forked: lambda effect: f"fork with {effect.master}",
    Follow: lambda effect: f"become worker, {effect.epoch} to {effect.master or 'nobody'}",
    StateChanged: lambda effect: f"state {effect.state.value}",
    LogEvent: lambda effect: f"note {effect.level} {effect.event}",
}

_FRAMES: dict[type, Callable[..., str]] = {
    Prepare: lambda frame: f"prepare e{frame.epoch} from {frame.master}",
    RootQuery: lambda frame: f"root? {frame.size}",
    Truncate: lambda frame: f"truncate {frame.size}",
    AppendBatch: lambda frame: f"append {show_batch(frame.batch)} commit={frame.commit_size}",
    Heartbeat: lambda frame: f"heartbeat commit={frame.commit_size} probe={frame.probe}{_flags(frame, 'whole')}",
    Fetch: lambda frame: f"fetch {frame.from_offset}",
    PreVote: lambda frame: f"pre-vote of {frame.node}",
    Ping: lambda frame: f"ping {frame.number}{_flags(frame, 'is_answer')}",
    TimeoutNow: lambda frame: f"timeout now in e{frame.epoch}",
    PreVoteReply: lambda frame: (
        f"pre-vote reply of {frame.node}: {frame.promised_epoch} to {frame.promised_to or 'nobody'}, "
        f"e{frame.last_epoch} size={frame.size}"
        f"{_flags(frame, 'leads', 'granted', 'partial')}"
    ),
    Promise: lambda frame: (
        f"promise e{frame.last_epoch} size={frame.size} commit={frame.commit_size}{_flags(frame, 'partial')}"
    ),
    RootAnswer: lambda frame: f"root of {frame.size}",
    Truncated: lambda frame: f"truncated {frame.size}",
    Ack: lambda frame: f"ack {frame.size} probe={frame.probe}{_flags(frame, 'partial', 'unfit')}",
    Supply: _show_supply,
    Refused: lambda frame: f"refused {frame.reason}, promised {frame.promised_epoch}",
}
