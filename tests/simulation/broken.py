"""Deliberate bugs that the simulator must detect, as a test of the simulator itself.

Each bug temporarily replaces part of the core with a broken version.
"""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from typing import Any

from replicad.core import (
    admission,
    election_rules,
    instances,
    opening,
    ranking,
    replica,
    switchover,
    watchdog,
)
from replicad.core.admission import Posts
from replicad.core.common_prefix import PrefixSearch
from replicad.core.effects import Effect, Send
from replicad.core.election import Election
from replicad.core.fetching import Fetcher
from replicad.core.health import Observed
from replicad.core.instances import Instances
from replicad.core.local_log import LocalLog
from replicad.core.master import Master
from replicad.core.messages import Ack, AppendBatch, Prepare, TimeoutNow, Truncate
from replicad.core.monitor import Monitor
from replicad.core.opening import Opening
from replicad.core.poll import Poll
from replicad.core.progress import WorkerProgress
from replicad.core.recent_ids import RecentIds
from replicad.core.replica import Replica
from replicad.core.replication import Replication
from replicad.core.rollback import RollbackDetector
from replicad.core.settings import CoreSettings
from replicad.core.step_down import StepDownPolicy
from replicad.core.switchover import OngoingSwitchover
from replicad.core.watchdog import Watchdog
from replicad.core.worker import Worker
from replicad.errors import OutcomeUnknown, ServiceError, Unavailable
from replicad.log.base import Base
from replicad.log.batch import Append, Batch
from replicad.log.body import decode_records
from replicad.log.check import check_records
from replicad.log.keyring import Keyring, SignatureCheck, TrustedKey
from replicad.log.state import EpochRecord, StoreState
from replicad.log.tree import Tree, leaf_hashes
from replicad.log.voters import VoterList, lists_in_force, parse_lists
from replicad.server.services.retention import expiry as retention
from tests.simulation import backups, disk
from tests.simulation.cluster import Cluster
from tests.simulation.disk import TurnWrite
from tests.simulation.node import Node
from tests.simulation.profile import MIXED
from tests.simulation.retention import Retention
from tests.simulation.run import Scenario
from tests.support.memory_store import MemoryStore

Replacement = tuple[object, str, object]


@dataclass(frozen=True, slots=True)
class Breakage:
    """A deliberate bug that one of the seeds from 1 to ``within_seeds`` must detect under ``fault_mix``.

    ``seed`` is known to detect the bug and is tried first to save time. If that stops working after a change to the
    core, the test tries the other seeds and prints the one to use instead.
    """

    name: str
    within_seeds: int
    seed: int
    fault_mix: str
    nodes: int | None
    replacements: Callable[[], list[Replacement]]
    retention: bool

    def scenarios(self) -> list[Scenario]:
        others = [seed for seed in range(1, self.within_seeds + 1) if seed != self.seed]
        return [
            Scenario(seed, self.nodes, self.fault_mix, self.retention, rollbacks=False) for seed in (self.seed, *others)
        ]

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Inject the bug while the context is active."""
        with ExitStack() as stack:
            for owner, name, value in self.replacements():
                stack.callback(setattr, owner, name, owner.__dict__[name])
                setattr(owner, name, value)
            yield


BREAKAGES: dict[str, Breakage] = {}


def breakage(
    *, within_seeds: int, seed: int = 1, fault_mix: str = MIXED, nodes: int | None = None, retention: bool = False
) -> Callable[[Callable[[], list[Replacement]]], Breakage]:
    """Register the decorated function in BREAKAGES under its own name."""

    def enter(replacements: Callable[[], list[Replacement]]) -> Breakage:
        name = replacements.__name__
        BREAKAGES[name] = Breakage(name, within_seeds, seed, fault_mix, nodes, replacements, retention)
        return BREAKAGES[name]

    return enter


def edited(owner: object, name: str, right: str, wrong: str) -> Replacement:
    """Build a patch that replaces ``right`` with ``wrong`` in the source code of a function or property."""
    member = vars(owner)[name]
    function: Any = member.fget if isinstance(member, property) else member
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(right) == 1, f"{name} has changed: update the planted bug that replaces {right!r}"
    defined: dict[str, object] = {}
    exec(source.replace(right, wrong), function.__globals__, defined)  # noqa: S102 - our own source
    return owner, name, defined[name]


# --- durability -------------------------------------------------------------------------------------------------


@breakage(within_seeds=20)
def a_worker_acknowledges_before_it_has_synced() -> list[Replacement]:
    original = Replica.append

    def append(self: Replica, frame: AppendBatch) -> list[Effect]:
        effects = original(self, frame)
        return [*effects, Send(self.session.stream, Ack(self._log.tip, 0))]

    return [(Replica, "append", append)]


@breakage(within_seeds=20)
def a_master_answers_before_its_own_sync() -> list[Replacement]:
    return [edited(Replication, "sizes", "log.stored_size", "log.tip")]


@breakage(within_seeds=20)
def a_commit_needs_only_a_minority() -> list[Replacement]:
    return [(CoreSettings, "commit_quorum", property(lambda settings: max(1, settings.voters // 2)))]


@breakage(within_seeds=50)
def a_reader_is_shown_a_commit_size_that_is_not_on_disk() -> list[Replacement]:
    def show_commit(self: Node, shown: Callable[[int], None]) -> None:
        size = self.running.log.commit_size
        self.checker.shown(self, size)
        shown(size)

    return [(Node, "show_commit", show_commit)]


# --- epochs -----------------------------------------------------------------------------------------------------


@breakage(within_seeds=20, seed=2)
def a_worker_answers_before_its_promise_is_on_disk() -> list[Replacement]:
    original = Worker._prepare

    def prepare(self: Worker, peer: str, frame: Prepare) -> list[Effect]:
        self._epoch_on_disk = max(self._epoch_on_disk, frame.epoch)
        return original(self, peer, frame)

    return [(Worker, "_prepare", prepare)]


@breakage(within_seeds=200, seed=6)
def a_promise_is_forgotten_by_a_restart() -> list[Replacement]:
    original = Cluster.loaded

    def loaded(self: Cluster, node: Node) -> StoreState:
        state = original(self, node)
        return replace(state, promised_epoch=state.last_epoch, promised_to="")

    return [(Cluster, "loaded", loaded)]


@breakage(within_seeds=200, seed=6)
def a_lower_epoch_than_the_promised_one_is_followed() -> list[Replacement]:
    return [(election_rules, "epoch_rejection", lambda *_, **__: "")]


@breakage(within_seeds=200, seed=6)
def a_master_opens_without_promises() -> list[Replacement]:
    return [edited(Opening, "_collect_promises", "self._counted()", "set(self._voters)")]


@breakage(within_seeds=200, seed=6)
def a_master_opens_without_fetching_a_missing_tail() -> list[Replacement]:
    return [(opening, "_log_position", lambda promise: (0, 0))]


@breakage(within_seeds=300, fault_mix="duel")
def a_record_of_an_old_epoch_is_committed_by_count() -> list[Replacement]:
    return [edited(Master, "_advance", "self._opening is not None", "False")]


@breakage(within_seeds=50, seed=4, fault_mix="manual-failover")
def a_restarted_master_gives_way_to_nobody() -> list[Replacement]:
    return [edited(Election, "_replaced_obstacle", "epoch > self._log.last_epoch", "False")]


@breakage(within_seeds=150, seed=4, fault_mix="slow-disks")
def a_master_hands_over_before_the_other_has_all() -> list[Replacement]:
    original = Master._advance_switchover

    def hand_on(self: Master, ending: OngoingSwitchover) -> list[Effect]:
        if ending.is_requested:
            return original(self, ending)
        ending.is_requested = True
        return [*original(self, ending), Send(ending.to, TimeoutNow(self.epoch))]

    return [(Master, "_advance_switchover", hand_on)]


@breakage(within_seeds=50, seed=3, fault_mix="manual-failover")
def a_master_that_learns_of_a_higher_epoch_goes_on() -> list[Replacement]:
    return [(Master, "_superseded", lambda self, epoch, master: [])]


@breakage(within_seeds=50, seed=4)
def a_master_begins_in_the_epoch_that_it_had() -> list[Replacement]:
    return [edited(Master, "__init__", "lead.above_epoch) + 1", "lead.above_epoch, 1)")]


@breakage(within_seeds=100, seed=6)
def a_master_that_steps_down_takes_back_its_promise() -> list[Replacement]:
    original = Node.turn_written

    def turn_written(self: Node, write: TurnWrite) -> None:
        self.storage.store._promised_epoch = 0
        original(self, write)

    return [(Node, "turn_written", turn_written)]


@breakage(within_seeds=100, seed=6)
def the_next_machine_begins_before_the_disk_is_done() -> list[Replacement]:
    return [(disk.Disk, "write", _turn_at_once(disk.Disk.write))]


def _turn_at_once(original: Callable[..., None]) -> Callable[..., None]:
    def write(self: disk.Disk, wanted: disk.Write) -> None:
        if isinstance(wanted, TurnWrite) and not self._node.still:
            self._node.turn_written(wanted)
        else:
            original(self, wanted)

    return write


@breakage(within_seeds=300, seed=25, fault_mix="duel")
def a_master_that_a_voter_can_not_follow_keeps_its_epoch() -> list[Replacement]:
    return [edited(Master, "_superseded", "self._step_down(text, Follow(epoch, self.settings.node, text))", "[]")]


# --- diverging logs ---------------------------------------------------------------------------------------------


@breakage(within_seeds=200, seed=9)
def records_are_dropped_without_quarantine() -> list[Replacement]:
    return [(disk.Disk, "_quarantine", lambda self, size: None)]


@breakage(within_seeds=200, seed=15)
def logs_are_truncated_without_comparing_roots() -> list[Replacement]:
    def init(self: PrefixSearch, *, low: int, high: int) -> None:
        self._low, self._differs, self._compared, self.next_size = high, high + 1, True, None

    return [(PrefixSearch, "__init__", init)]


# --- verification -----------------------------------------------------------------------------------------------


@breakage(within_seeds=200, seed=62)
def a_worker_does_not_verify_signatures() -> list[Replacement]:
    return [(Keyring, "check", lambda self, batch, statement: None)]


@breakage(within_seeds=20, seed=2, fault_mix="new-keys")
def a_worker_goes_on_with_the_keys_that_it_started_with() -> list[Replacement]:
    return [(Worker, "_reconfigured", lambda self, event: [])]


@breakage(within_seeds=20, fault_mix="new-keys")
def only_the_newest_key_of_a_node_is_believed() -> list[Replacement]:
    original = Keyring.__init__

    def init(self: Keyring, keys: Mapping[str, Sequence[TrustedKey]]) -> None:
        original(self, {name: each[:1] for name, each in keys.items()})

    return [(Keyring, "__init__", init)]


@breakage(within_seeds=20, fault_mix="new-keys")
def a_former_key_is_believed_for_one_record_less_than_it_signed() -> list[Replacement]:
    original = TrustedKey.__init__

    def init(self: TrustedKey, key_id: str, verifier: SignatureCheck, until: int | None = None) -> None:
        original(self, key_id, verifier, None if until is None else until - 1)

    return [(TrustedKey, "__init__", init)]


@breakage(within_seeds=200, seed=33)
def a_worker_checks_only_the_leaves_of_a_batch() -> list[Replacement]:
    def check(batch: Batch, *, tree: Tree, last_epoch: int, **_: Any) -> tuple[Append, Tree]:
        records, after = decode_records(batch.body), tree.copy()
        tiles = after.append(leaf_hashes(records.leaves))
        ids = check_records(batch, records)
        lists = parse_lists(records.payloads[0]) if batch.epoch > last_epoch else None
        return Append(batch, ids, tiles, records, lists), after

    return [(replica, "check_batch", check)]


# --- voter lists ------------------------------------------------------------------------------------------------


@breakage(within_seeds=20, seed=15, fault_mix="new-nodes")
def a_new_list_of_voters_is_all_that_counts() -> list[Replacement]:
    return [(LocalLog, "lists_in_force", lambda self, configured: (configured,))]


@breakage(within_seeds=150, seed=3, fault_mix="new-nodes")
def lists_before_the_last_are_forgotten_though_it_never_took_effect() -> list[Replacement]:
    def lists(self: LocalLog, configured: VoterList) -> tuple[VoterList, ...]:
        return lists_in_force(self.lists, committed=True, configured=configured)

    return [(LocalLog, "lists_in_force", lists)]


@breakage(within_seeds=150, seed=2, fault_mix="new-nodes")
def an_epoch_opens_without_the_commit_quorum_of_the_list_before() -> list[Replacement]:
    return [edited(Opening, "_await_first_record", "in self.lists", "in [self._voters]")]


@breakage(within_seeds=150, seed=3, fault_mix="new-nodes")
def records_that_were_put_aside_still_say_who_votes() -> list[Replacement]:
    original = LocalLog.reset

    def reset(self: LocalLog, tree: Tree, last_epoch: int, epoch_record: EpochRecord | None) -> None:
        said = self.epoch_offset, self.lists
        original(self, tree, last_epoch, epoch_record)
        self.epoch_offset, self.lists = said

    return [(LocalLog, "reset", reset)]


@breakage(within_seeds=20, fault_mix="new-nodes")
def a_node_without_a_vote_counts_for_a_write_concern() -> list[Replacement]:
    return [edited(Replication, "sizes", "self.voting", "self.workers.values()")]


# --- deduplication and responses --------------------------------------------------------------------------------


@breakage(within_seeds=20)
def there_is_no_duplicate_check() -> list[Replacement]:
    return [(RecentIds, "all_new", lambda self, ids: True)]


@breakage(within_seeds=1000, seed=6)
def ids_that_an_opening_master_fetched_are_not_known() -> list[Replacement]:
    return [(RecentIds, "fetched", lambda self, ids: None)]


@breakage(within_seeds=500, seed=19)
def ids_that_the_disk_was_not_asked_about_pass_for_new() -> list[Replacement]:
    original = Posts.ids_found

    def ids_found(self: Posts, ticket: int, offsets: dict[str, int], *, stored_size: int) -> list[Effect]:
        frame = self._held.get(ticket)
        if frame is not None:
            frame.queried_ids = [i for i in frame.messages.ids if self.ids.get(i) is None]
        return original(self, ticket, offsets, stored_size=stored_size)

    return [(Posts, "ids_found", ids_found)]


@breakage(within_seeds=100, seed=2)
def a_post_that_times_out_is_told_that_it_is_not_applied() -> list[Replacement]:
    def late(*_: object) -> ServiceError:
        return Unavailable("too late")

    return [(admission, "_timeout_error", late)]


@breakage(within_seeds=300, seed=8)
def a_deposed_master_says_not_applied_for_what_it_has_sent() -> list[Replacement]:
    original = Posts.abandon

    def abandon(self: Posts, error: ServiceError) -> list[Effect]:
        assert isinstance(error, OutcomeUnknown)
        return original(self, Unavailable("deposed"))

    return [(Posts, "abandon", abandon)]


# --- liveness and memory ----------------------------------------------------------------------------------------


@breakage(within_seeds=50)
def a_commit_waits_for_all_nodes() -> list[Replacement]:
    return [(CoreSettings, "commit_quorum", property(lambda settings: settings.voters))]


@breakage(within_seeds=50, seed=5)
def a_slow_worker_has_no_window() -> list[Replacement]:
    original = WorkerProgress.up

    def up(self: WorkerProgress, now: float) -> None:
        self.window_bytes = 1 << 60
        original(self, now)

    return [(WorkerProgress, "up", up)]


@breakage(within_seeds=50, seed=2)
def a_dead_worker_keeps_its_window() -> list[Replacement]:
    original = WorkerProgress.down

    def down(self: WorkerProgress, reason: str) -> None:
        kept, size = list(self.window), self.in_flight_bytes
        original(self, reason)
        self.window.extend(kept)
        self.in_flight_bytes = size

    return [(WorkerProgress, "down", down)]


@breakage(within_seeds=800, fault_mix="duel")
def an_epoch_begins_before_what_was_fetched_is_on_disk() -> list[Replacement]:
    return [edited(Fetcher, "is_writing", " or self._log.stored_size < self._log.tip", "")]


@breakage(within_seeds=300, seed=1, fault_mix="duel")
def a_promise_for_a_lower_epoch_counts_for_a_higher() -> list[Replacement]:
    return [
        edited(Node, "_turn", "if self.is_master", "if False"),
        edited(Master, "_step_down", "in self.workers.values()", "in ()"),
    ]


# --- past bugs in the core --------------------------------------------------------------------------------------


@breakage(within_seeds=500, fault_mix="old-master-returns", nodes=3)
def a_root_is_asked_for_beyond_what_is_on_disk() -> list[Replacement]:
    original = WorkerProgress.begin_search

    def begin_search(self: WorkerProgress, log: LocalLog) -> list[Effect]:
        stored, log.stored_size = log.stored_size, log.tip
        try:
            return original(self, log)
        finally:
            log.stored_size = stored

    return [(WorkerProgress, "begin_search", begin_search)]


@breakage(within_seeds=20, fault_mix="late-frame")
def a_log_is_truncated_again_in_an_epoch_that_it_agreed_in() -> list[Replacement]:
    original = Replica.truncate

    def truncate(self: Replica, frame: Truncate) -> list[Effect]:
        self._agreed_epoch = 0
        return original(self, frame)

    return [(Replica, "truncate", truncate)]


@breakage(within_seeds=500, fault_mix="killed-source", nodes=5)
def an_opening_master_waits_for_a_source_that_is_gone() -> list[Replacement]:
    return [
        edited(Opening, "step", "self._fetcher.forget_lost_source()", "pass"),
        (Opening, "_skip_stuck_source", lambda *_: []),
        edited(Watchdog, "_deadlines", "settings.unhealthy_s", "1e9"),
    ]


# --- automatic failover -----------------------------------------------------------------------------------------


@breakage(within_seeds=200, fault_mix="broken-links")
def a_voter_always_grants_its_pre_vote() -> list[Replacement]:
    return [edited(Election, "own_reply", "not self.hears_master(now) and ", "")]


@breakage(within_seeds=200, seed=6, fault_mix="broken-links")
def one_pre_vote_too_few_is_enough() -> list[Replacement]:
    return [edited(Election, "_obstacle", "has_majority(voter_list, granted)", "len(granted) >= len(voter_list) // 2")]


@breakage(within_seeds=200, seed=49, fault_mix="killed-voter", nodes=3)
def pre_votes_of_ended_streams_count() -> list[Replacement]:
    return [edited(Poll, "down", "self._replies.pop(peer, None)", "pass")]


@breakage(within_seeds=200, fault_mix="power-cut")
def a_new_epoch_is_not_above_all_that_were_heard() -> list[Replacement]:
    return [edited(Election, "decide", "max(reply.promised_epoch for reply in replies.values())", "0")]


@breakage(within_seeds=200, fault_mix="large-batches")
def a_master_that_says_that_it_leads_is_ignored() -> list[Replacement]:
    return [edited(Election, "replied", "if reply.leads", "if False")]


@breakage(within_seeds=200, fault_mix="large-batches")
def a_master_hears_only_acknowledgements() -> list[Replacement]:
    return [(WorkerProgress, "pre_vote_arrived", lambda self, now: None)]


@breakage(within_seeds=200, seed=16, fault_mix="paused-master")
def a_master_checks_its_majority_after_the_event() -> list[Replacement]:
    return [edited(Master, "step", "now >= self._watchdog.check_at", "isinstance(event, Tick)")]


@breakage(within_seeds=200, seed=6, fault_mix="broken-links")
def a_master_without_a_majority_keeps_its_role() -> list[Replacement]:
    return [edited(Watchdog, "_deadlines", "if settings.elects", "if False")]


@breakage(within_seeds=200, fault_mix="hung-disk")
def a_master_whose_disk_hangs_keeps_its_role() -> list[Replacement]:
    return [(watchdog, "HUNG_DISK_TIMEOUTS", 1000), (StepDownPolicy, "decide", lambda *_: None)]


@breakage(within_seeds=200, fault_mix="firewall")
def a_voter_that_cannot_receive_the_log_counts_as_heard() -> list[Replacement]:
    return [edited(WorkerProgress, "pre_vote_arrived", "self.unfit", "True")]


@breakage(within_seeds=200, seed=2, fault_mix="two-sites", nodes=5)
def all_nodes_campaign_after_the_same_delay() -> list[Replacement]:
    return [(ranking, "_jitter", lambda own: 0.0), (ranking, "_yields_after_tie", lambda own, replies: False)]


@breakage(within_seeds=200, seed=3, fault_mix="unknown-key", nodes=5)
def an_opening_is_never_given_up() -> list[Replacement]:
    return [edited(Watchdog, "_deadlines", "settings.unhealthy_s", "1e9")]


@breakage(within_seeds=200, seed=23, fault_mix="slow-disks", nodes=3)
def a_node_with_a_full_disk_campaigns() -> list[Replacement]:
    return [edited(Election, "_own_obstacle", "if self.unfit", "if False")]


@breakage(within_seeds=200, fault_mix="clean-stop")
def a_switchover_needs_pre_votes() -> list[Replacement]:
    return [edited(Worker, "_timeout_now", "self.election.requested(frame, self._now)", "pass")]


# --- lost disks and cloned nodes --------------------------------------------------------------------------------


@breakage(within_seeds=200, seed=2, fault_mix="disk-lost-in-an-election")
def the_promise_of_a_partial_voter_counts() -> list[Replacement]:
    return [edited(Opening, "_counted", " if not promise.partial", "")]


@breakage(within_seeds=200, seed=2, fault_mix="lost-disks", nodes=3)
def a_partial_voter_completes_a_commit() -> list[Replacement]:
    return [edited(WorkerProgress, "counted_size", "if self.partial", "if False")]


@breakage(within_seeds=200, fault_mix="emptied-majority")
def a_partial_voter_grants_its_pre_vote() -> list[Replacement]:
    return [edited(Election, "own_reply", " and not self._log.membership.partial", "")]


@breakage(within_seeds=200, fault_mix="emptied-disk-meets-old-master")
def a_voter_becomes_whole_without_the_probe() -> list[Replacement]:
    return [edited(Replication, "_may_be_whole", ">= worker.whole_probe", ">= 0")]


@breakage(within_seeds=200, seed=8, fault_mix="lost-disks", nodes=3)
def a_restart_forgets_that_the_node_is_partial() -> list[Replacement]:
    def loaded(self: Cluster, node: Node) -> StoreState:
        state = node.storage.store.load()
        forgets = state.promised_epoch and not state.membership.bootstrap
        return replace(state, membership=replace(state.membership, partial=False)) if forgets else state

    return [(Cluster, "loaded", loaded)]


@breakage(within_seeds=200, seed=3, fault_mix="lost-disks", nodes=3)
def a_voter_becomes_whole_before_it_has_the_log() -> list[Replacement]:
    return [edited(Replication, "_compare_logs", "self.log.tip", "0")]


@breakage(within_seeds=200, fault_mix="emptied-disk-meets-old-master")
def a_voter_becomes_whole_at_the_size_of_an_old_master() -> list[Replacement]:
    return [(Replication, "_may_be_whole", lambda self, worker: worker.acked_size >= worker.whole_size)]


@breakage(within_seeds=200, seed=4, fault_mix="disk-lost-in-an-election", nodes=5)
def an_epoch_begins_without_a_probe() -> list[Replacement]:
    return [(Opening, "_is_confirmed", lambda self, lists, counted: True)]


@breakage(within_seeds=200, fault_mix="disk-lost-in-an-election")
def a_master_that_is_not_open_makes_voters_whole() -> list[Replacement]:
    return [
        edited(
            Replication,
            "_promise",
            "if self.log.last_epoch",
            "effects += self.declare_whole(worker, worker.last_sent)\n    if self.log.last_epoch",
        )
    ]


@breakage(within_seeds=200, fault_mix="restored-node")
def the_log_id_is_ignored() -> list[Replacement]:
    return [edited(election_rules, "caller_rejection", "if caller_has_log", "if False")]


@breakage(within_seeds=200, fault_mix="clone")
def a_second_instance_is_accepted() -> list[Replacement]:
    return [(Instances, "_reject", lambda self, conflict, node, now: [])]


@breakage(within_seeds=200, seed=2, fault_mix="clone")
def the_instance_that_was_met_first_wins() -> list[Replacement]:
    return [(instances, "_by_age", lambda known, new: (known, new))]


# --- rollbacks, in the order of the rules in replicad/core/rollback.py ------------------------------------------


@breakage(within_seeds=5, fault_mix="restored-worker")
def stamps_are_ignored() -> list[Replacement]:
    return [(RollbackDetector, "ping_arrived", lambda *_, **__: [])]


@breakage(within_seeds=20)
def a_stamp_is_sent_before_it_is_on_disk() -> list[Replacement]:
    return [edited(RollbackDetector, "stamped", "self._stored.own", "self._latest.own")]


@breakage(within_seeds=20, fault_mix="restored-with-wrong-clocks")
def a_stamp_falls_with_the_clock() -> list[Replacement]:
    return [edited(RollbackDetector, "ping_arrived", "max(self._latest.own, passed + 1, checked_ms)", "checked_ms")]


@breakage(within_seeds=20, fault_mix="restored-worker")
def a_stamp_rises_while_the_node_is_alone() -> list[Replacement]:
    original = Monitor._check

    def check(self: Monitor) -> list[Effect]:
        stamps = self._stamps._latest
        self._stamps._latest = replace(stamps, own=max(stamps.own, self._wall_ms))
        return original(self)

    return [(Monitor, "_check", check)]


@breakage(within_seeds=20, fault_mix="emptied-while-a-witness-is-down", nodes=5)
def the_stamps_of_a_former_disk_are_not_excused() -> list[Replacement]:
    return [edited(RollbackDetector, "_excuse", "max(ping.receiver_stamp, wall_ms)", "0")]


@breakage(within_seeds=20, fault_mix="restored-in-a-role-change", nodes=3)
def a_new_stream_gets_no_ping_at_once() -> list[Replacement]:
    return [edited(Monitor, "_stream_changed", "[self._ping(name)] if is_up else []", "[]")]


@breakage(within_seeds=5, fault_mix="restored-behind-a-firewall")
def only_a_ping_shows_a_rollback_and_no_answer() -> list[Replacement]:
    return [edited(RollbackDetector, "ping_arrived", "if is_behind and", "if is_behind and not ping.is_answer and")]


@breakage(within_seeds=20, seed=2, fault_mix="restored-to-a-full-disk")
def the_machine_goes_on_until_the_rollback_is_stored() -> list[Replacement]:
    return [edited(RollbackDetector, "_roll_back", "RolledBack(text), ", "")]


@breakage(within_seeds=20, fault_mix="restored-in-a-role-change")
def a_rollback_cancels_no_role_change() -> list[Replacement]:
    return [edited(Node, "turn_written", "effect is not self._role_change", "False")]


@breakage(within_seeds=20, seed=2, fault_mix="restored-to-a-full-disk")
def the_next_machine_starts_although_the_rollback_found_no_space() -> list[Replacement]:
    return [edited(RollbackDetector, "written", " or event.no_space", "")]


@breakage(within_seeds=20, fault_mix="resumed-master-writes-on")
def the_longer_log_of_a_resumed_master_is_fetched() -> list[Replacement]:
    return [edited(Opening, "_collect_promises", "self._sources(counted)", "self._promises.values()")]


# --- seeding ----------------------------------------------------------------------------------------------------


@breakage(within_seeds=5, fault_mix="seeded-majority")
def a_seeded_node_votes() -> list[Replacement]:
    return [edited(backups, "seeded_promise", "partial=True", "partial=False")]


@breakage(within_seeds=5, fault_mix="seeded-in-the-current-epoch")
def a_seeded_node_rejects_the_current_master() -> list[Replacement]:
    return [edited(backups, "seeded_promise", "last_batch.signer == node", "True")]


# --- stepping down ----------------------------------------------------------------------------------------------


@breakage(within_seeds=5, fault_mix="master-not-callable")
def a_master_that_nobody_can_call_stays() -> list[Replacement]:
    return [(Observed, "failed_callers", lambda *_: [])]


@breakage(within_seeds=5, seed=2, fault_mix="all-disks-are-slow")
def a_master_gives_way_to_a_node_with_the_same_fault() -> list[Replacement]:
    return [
        (switchover, "successor", lambda settings, voting, observed: voting[0].name),
        (WorkerProgress, "is_ready", True),
    ]


@breakage(within_seeds=5, fault_mix="fault-returns-to-the-same-master")
def a_master_gives_way_again_at_once() -> list[Replacement]:
    return [edited(StepDownPolicy, "decide", "self.stepped_down_at + settings.step_down_interval_s", "0.0")]


@breakage(within_seeds=5, fault_mix="manual-master-only-reports")
def a_master_gives_way_although_failover_is_manual() -> list[Replacement]:
    return [
        edited(StepDownPolicy, "decide", "if not settings.elects:", "if False:"),
        edited(switchover, "successor", ' if settings.elects else ""', ""),
    ]


@breakage(within_seeds=10, fault_mix="master-sends-only-small-frames")
def a_new_master_waits_for_a_source_that_sends_nothing() -> list[Replacement]:
    return [(Opening, "_skip_stuck_source", lambda *_: [])]


@breakage(within_seeds=5, fault_mix="disks-of-the-workers-hang")
def a_worker_counts_because_it_answers() -> list[Replacement]:
    return [edited(WorkerProgress, "is_storing", "self.fault or is_stalled", "self.fault")]


# --- histories --------------------------------------------------------------------------------------------------


@breakage(within_seeds=10, fault_mix="data-loss-accepted")
def the_history_is_kept_after_accepted_data_loss() -> list[Replacement]:
    return [edited(Opening, "_history", "may_lose_records or ", "")]


@breakage(within_seeds=1000, seed=31)
def the_history_is_copied_before_the_fetch() -> list[Replacement]:
    return [
        edited(Opening, "start", "self.progress_at = now", "self.progress_at, self._early = now, self._log.history"),
        edited(Opening, "_history", "if not log.history:", "if not self._early:"),
    ]


# --- retention --------------------------------------------------------------------------------------------------


@breakage(within_seeds=300, seed=9, retention=True)
def a_node_drops_on_an_uncommitted_retain_record() -> list[Replacement]:
    return [edited(retention, "base_to_drop", "size=size,", "size=MAX_INT64,")]


@breakage(within_seeds=300, seed=7, retention=True)
def a_node_drops_without_its_own_clock() -> list[Replacement]:
    return [edited(retention, "base_to_drop", ", at_most=allowed", "")]


@breakage(within_seeds=100, retention=True)
def the_master_decides_alone() -> list[Replacement]:
    return [(retention, "majority_size", lambda sizes, voters: max(sizes.values(), default=0))]


@breakage(within_seeds=20, seed=6, fault_mix="clock-of-the-master-is-wrong")
def the_times_of_batches_decide() -> list[Replacement]:
    return [edited(retention, "expired_size", "in marks if begin <=", "in () if begin <=")]


@breakage(within_seeds=300, retention=True)
def records_count_as_old_before_they_are_committed() -> list[Replacement]:
    return [
        edited(Retention, "_expire", "node.commit_on_disk", "node.running.log.tip + 8"),
        edited(retention, "expired_size", " <= now.size", ""),
    ]


@breakage(within_seeds=100, retention=True)
def rows_are_deleted_before_the_base_is_written() -> list[Replacement]:
    original = retention.base_to_drop

    def base_to_drop(store: MemoryStore, allowed: int, *, size: int) -> Base | None:
        if base := original(store, allowed, size=size):
            store._delete_below(base.begin)
        return base

    return [(retention, "base_to_drop", base_to_drop)]


@breakage(within_seeds=100, retention=True)
def the_base_lacks_the_first_record_of_its_epoch() -> list[Replacement]:
    return [edited(retention, "next_retain", "_payload(store, record_id, offset)", 'b""')]


@breakage(within_seeds=300, seed=117, retention=True, fault_mix="lost-disks")
def a_wrong_edge_is_accepted() -> list[Replacement]:
    def check_base(base: Base, first: Batch, **_: object) -> tuple[Append, Tree]:
        tree, records = base.tree(), decode_records(first.body)
        return Append(first, check_records(first, records), tree.append(leaf_hashes(records.leaves)), records), tree

    return [(replica, "check_base", check_base)]


@breakage(within_seeds=10, fault_mix="base-arrives-late")
def a_worker_takes_a_base_below_its_commit_size() -> list[Replacement]:
    return [
        edited(Replica, "install_base", " or needs_no_base", ""),
        edited(Replica, "replace_log", "log.commit_size > (self._expired_size or 0)", "False"),
    ]


@breakage(within_seeds=300, retention=True)
def a_worker_takes_a_base_without_quarantine() -> list[Replacement]:
    return [edited(Replica, "replace_log", "if log.commit_size < log.tip:", "if False:")]


@breakage(within_seeds=10, fault_mix="worker-that-keeps-more-returns")
def a_worker_gives_up_records_that_have_not_expired() -> list[Replacement]:
    return [edited(Replica, "replace_log", "log.commit_size > (self._expired_size or 0)", "False")]


@breakage(within_seeds=300, seed=10, retention=True, fault_mix="lost-disks")
def a_worker_becomes_whole_through_a_base() -> list[Replacement]:
    return [edited(WorkerProgress, "base_read", "    text =", "    self.declared_whole = True\n    text =")]


@breakage(within_seeds=100, seed=7, retention=True)
def a_stale_row_of_the_index_is_returned() -> list[Replacement]:
    """With this bug, a retried post never completes, because the record to compare it with has been deleted."""
    return [edited(MemoryStore, "find_ids", ">= self.begin", ">= 0"), (MemoryStore, "sweep_ids", lambda *_: None)]


@breakage(within_seeds=100, retention=True)
def a_stale_row_of_the_index_blocks_a_reused_id() -> list[Replacement]:
    return [(MemoryStore, "_deduplication_start", lambda *_: 0)]
