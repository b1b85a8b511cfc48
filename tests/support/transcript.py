"""Effects as lines of text, so that a test reads as a transcript of events and effects."""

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
    """Return a line for each effect except notes."""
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
    return text + (f" on {error.nodes}" if error.nodes else "")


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
    StorePromise: lambda e: f"disk: promise {e.epoch} to {e.master}{_flags(e.membership, 'partial', 'bootstrap')}",
    StoreBatch: lambda e: f"disk: store {show_batch(e.append.batch)} commit={e.commit_size}",
    DropTail: lambda e: f"disk: truncate to {e.size}",
    ReadBatches: lambda e: f"disk: read {e.from_offset}..{e.until_offset} for {e.peer}",
    ReadRoot: lambda e: f"disk: root at {e.size} for {e.peer}",
    FindIds: lambda e: f"disk: find {','.join(e.ids)} for #{e.ticket}",
    ReadContent: lambda e: f"disk: content of {','.join(map(str, e.offsets))} for #{e.ticket}",
    Send: lambda e: f"{e.peer} < {show_frame(e.frame)}",
    Hangup: lambda e: f"hang up {e.peer}: {e.reason}",
    Respond: lambda e: f"answer #{e.ticket}: {show_result(e.result)}",
    Confirmed: _show_confirmed,
    SwitchoverEnded: _show_switchover_ended,
    Stop: lambda e: f"stop: {e.event}",
    Lead: lambda e: f"become master above e{e.above_epoch}{_flags(e, 'bootstrap', 'accept_data_loss')}",
    Forked: lambda e: f"fork with {e.master}",
    Follow: lambda e: f"become worker, {e.epoch} to {e.master or 'nobody'}",
    StateChanged: lambda e: f"state {e.state.value}",
    LogEvent: lambda e: f"note {e.level} {e.event}",
}

_FRAMES: dict[type, Callable[..., str]] = {
    Prepare: lambda f: f"prepare e{f.epoch} from {f.master}",
    RootQuery: lambda f: f"root? {f.size}",
    Truncate: lambda f: f"truncate {f.size}",
    AppendBatch: lambda f: f"append {show_batch(f.batch)} commit={f.commit_size}",
    Heartbeat: lambda f: f"heartbeat commit={f.commit_size} probe={f.probe}{_flags(f, 'whole')}",
    Fetch: lambda f: f"fetch {f.from_offset}",
    PreVote: lambda f: f"pre-vote of {f.node}",
    Ping: lambda f: f"ping {f.number}{_flags(f, 'is_answer')}",
    TimeoutNow: lambda f: f"timeout now in e{f.epoch}",
    PreVoteReply: lambda f: (
        f"pre-vote reply of {f.node}: {f.promised_epoch} to {f.promised_to or 'nobody'}, e{f.last_epoch} size={f.size}"
        f"{_flags(f, 'leads', 'granted', 'partial')}"
    ),
    Promise: lambda f: f"promise e{f.last_epoch} size={f.size} commit={f.commit_size}{_flags(f, 'partial')}",
    RootAnswer: lambda f: f"root of {f.size}",
    Truncated: lambda f: f"truncated {f.size}",
    Ack: lambda f: f"ack {f.size} probe={f.probe}{_flags(f, 'partial', 'unfit')}",
    Supply: _show_supply,
    Refused: lambda f: f"refused {f.reason}, promised {f.promised_epoch}",
}
