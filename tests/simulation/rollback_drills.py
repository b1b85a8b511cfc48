"""Drills that restore nodes from snapshots, to test replicad/core/rollback.py.

An *informed peer* (``witness`` in the code) has stored a newer rollback counter for the restored node than the snapshot
contains, so it can reveal the rollback.

Most drills are variations of one scenario: a minority stops, the other nodes commit more records and then crash, and
one of them returns from a snapshot. Together with the minority, that node would form a majority that is missing
committed records, so invariant 4 fails if it keeps its vote.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from itertools import product

from replicad.core.effects import Promote
from replicad.core.health import Reason
from tests.simulation.cluster import CHECK_S, FAILOVER_S, HEARTBEAT_S
from tests.simulation.drills import LIVE_S, LONG_S, Drill
from tests.simulation.history import Attempt
from tests.simulation.node import Node
from tests.simulation.profile import NEVER
from tests.simulation.retention_drills import YEARS_MS
from tests.simulation.snapshots import MemorySnapshot, Snapshot

MET_S = 3 * CHECK_S  # time for every node to persist its first contact with each peer
WITNESSED_S = 6 * CHECK_S  # time from a snapshot until all running peers are informed
PATIENCE_S = 10.0  # timeout for events that must happen but have no specific deadline

Script = Callable[[Drill], None]
ROLLBACK_DRILLS: dict[str, Script] = {}
BEYOND_THE_RULE: dict[str, Script] = {}  # undetectable rollbacks, which lose committed records


def _drill_of(drills: dict[str, Script]) -> Callable[[Script], Script]:
    def add(function: Script) -> Script:
        drills[function.__name__.replace("_", "-")] = function
        return function

    return add


def _await(d: Drill, what: str, done: Callable[[], bool]) -> None:
    if not done() and not d.wait(PATIENCE_S, done):
        d.fail(17, f"waited in vain for {what}")


def _crash(nodes: Collection[Node]) -> None:
    for node in nodes:
        node.crash()


def _start(d: Drill, nodes: Collection[Node]) -> None:
    for node in nodes:
        d.cluster.start(node.name)


def _minority(d: Drill) -> list[Node]:
    return d.workers[: d.spare]


def _snapshot(d: Drill, node: Node, *, with_memory: bool = False) -> Snapshot:
    """Take a snapshot at a random point between rollback counter writes, and wait until the peers are informed."""
    d.wait(MET_S + d.world.between(0.0, 2 * CHECK_S))
    if with_memory:
        _await(d, "an idle moment", lambda: node.is_idle)
    snapshot = MemorySnapshot(node) if with_memory else Snapshot(node)
    d.wait(WITNESSED_S)
    return snapshot


def _commit_more(d: Drill) -> None:
    """Commit new records, which the stopped nodes will miss."""
    size = max(node.running.log.tip for node in d.cluster.running)
    d.cluster.posts_pause_until = 0.0
    _await(d, "a commit", lambda: d.cluster.checker.committed.size > size)


def _lose_records(d: Drill, snapshot: Snapshot) -> None:
    """Commit records while the minority is down, then crash all nodes and restore the snapshot."""
    _crash(_minority(d))
    _commit_more(d)
    _crash(d.cluster.running)
    d.cluster.restore(snapshot)


def _tempt(d: Drill, snapshot: Snapshot) -> None:
    """Start the restored node and the minority, and check that none becomes master, even if promoted."""
    snapshot.start()
    if d.world.chance(0.5):
        d.wait(WITNESSED_S)  # while isolated, the node must not overtake its lost rollback counter
    _start(d, _minority(d))
    if d.world.chance(0.5):
        d.world.rng.choice(d.cluster.running).happen(Promote())
    d.expect_no_master()
    d.expect_problem(snapshot.node, Reason.ROLLED_BACK)


def _recover(d: Drill) -> None:
    _start(d, d.cluster.nodes.values())
    _await(d, "all nodes to be whole", lambda: d.cluster.is_whole and d.cluster.master is not None)


def _roll_back(d: Drill, node: Node, *, with_memory: bool = False) -> None:
    snapshot = _snapshot(d, node, with_memory=with_memory)
    _lose_records(d, snapshot)
    _tempt(d, snapshot)


def _accept_data_loss(d: Drill, node: Node) -> None:
    """Force a promotion, as is necessary when too few nodes are recovered. A new history must start (29)."""
    history = node.running.log.history
    d.cluster.checker.histories.data_loss_accepted = True
    node.happen(Promote(accept_data_loss=True))
    if not d.wait(PATIENCE_S, lambda: d.cluster.master is node) or node.running.log.history == history:
        d.world.fail("invariant 29: no master has begun a new history after the rollback of a majority")


# --- one node is restored ---------------------------------------------------------------------------------------


@_drill_of(ROLLBACK_DRILLS)
def restored_worker(d: Drill) -> None:
    _roll_back(d, d.workers[-1])


@_drill_of(ROLLBACK_DRILLS)
def restored_master(d: Drill) -> None:
    _roll_back(d, d.master)


@_drill_of(ROLLBACK_DRILLS)
def restored_after_idle_time(d: Drill) -> None:
    """The cluster is idle, so the informed peers have the same log and promise as the snapshot."""
    d.cluster.posts_pause_until = LONG_S
    _roll_back(d, d.world.rng.choice([d.master, d.workers[-1]]))


@_drill_of(ROLLBACK_DRILLS)
def restored_with_wrong_clocks(d: Drill) -> None:
    def set_clocks() -> None:
        for node in d.cluster.nodes.values():
            node.skew_ms = d.world.rng.choice((-YEARS_MS, 0, YEARS_MS))
            node.storage.had_wrong_clock = True

    for _ in range(4):
        d.world.after(d.world.between(0.0, 3 * WITNESSED_S), set_clocks)
    _roll_back(d, d.workers[-1])


@_drill_of(ROLLBACK_DRILLS)
def restored_in_a_healthy_cluster(d: Drill) -> None:
    """No records are at risk, and the node must regain its vote without operator action."""
    snapshot = _snapshot(d, d.world.rng.choice(d.cluster.running))
    d.cluster.restore(snapshot)
    _recover(d)


@_drill_of(ROLLBACK_DRILLS)
def restored_twice(d: Drill) -> None:
    """The same snapshot is restored again as soon as the node has recovered from it."""
    snapshot = _snapshot(d, d.workers[-1])
    d.cluster.restore(snapshot)
    snapshot.start()
    d.wait(LIVE_S, lambda: d.cluster.is_whole)
    _lose_records(d, snapshot)
    _tempt(d, snapshot)


@_drill_of(ROLLBACK_DRILLS)
def restored_below_the_begin(d: Drill) -> None:
    """With retention enabled, the other nodes have already deleted records that the snapshot is missing."""
    snapshot = _snapshot(d, d.workers[-1])
    if d.cluster.profile.keep_s != NEVER:
        _await(d, "retention", lambda: all(node.storage.store.begin > snapshot.log.size for node in d.cluster.running))
    _lose_records(d, snapshot)
    _tempt(d, snapshot)


@_drill_of(ROLLBACK_DRILLS)
def restored_to_a_full_disk(d: Drill) -> None:
    """The node cannot persist its recovering state, although a promise might still fit on the disk."""
    snapshot = _snapshot(d, d.workers[-1])
    _lose_records(d, snapshot)
    snapshot.node.fill_disk(WITNESSED_S + FAILOVER_S, share=d.world.rng.choice((0.5, 1.0)))
    _tempt(d, snapshot)
    d.expect_no_master()


@_drill_of(ROLLBACK_DRILLS)
def restored_and_killed(d: Drill) -> None:
    """The node crashes right after detecting the rollback, which it may or may not have persisted."""
    node = d.workers[-1]
    snapshot = _snapshot(d, node)
    _lose_records(d, snapshot)
    _start(d, [node, *_minority(d)])
    d.expect_problem(node, Reason.ROLLED_BACK)
    _crash(d.cluster.running)
    _tempt(d, snapshot)


@_drill_of(ROLLBACK_DRILLS)
def restored_in_a_role_change(d: Drill) -> None:
    """The node wins a pre-vote, then learns of the rollback before it has switched to the master role."""
    node = d.master
    snapshot = _snapshot(d, node)
    _lose_records(d, snapshot)
    _start(d, _minority(d))
    d.wait(LIVE_S)
    # A stream's first ping is large, so these links hold it back but let the preceding PreVote through.
    d.network.narrow = set(product(d.cluster.nodes, d.cluster.nodes))
    node.storage.slow_s = HEARTBEAT_S
    snapshot.start()
    node.happen(Promote())
    if len(d.cluster.running) >= d.majority:  # two out of four nodes cannot campaign
        _await(d, "a campaign", lambda: node.is_changing_role)
    node.storage.slow_s = 0.0
    d.network.narrow.clear()
    d.expect_no_master()
    d.expect_problem(node, Reason.ROLLED_BACK)


@_drill_of(ROLLBACK_DRILLS)
def restored_behind_a_firewall(d: Drill) -> None:
    """The informed peers cannot connect to the node, so it can learn of the rollback only from their responses."""
    node = d.master
    snapshot = _snapshot(d, node)
    _lose_records(d, snapshot)
    d.network.firewalled = {(witness.name, node.name) for witness in _minority(d)}
    _tempt(d, snapshot)


@_drill_of(ROLLBACK_DRILLS)
def resumed_from_memory(d: Drill) -> None:
    _roll_back(d, d.world.rng.choice([d.master, d.workers[-1]]), with_memory=True)


@_drill_of(ROLLBACK_DRILLS)
def resumed_master_writes_on(d: Drill) -> None:
    """Before detecting its rollback, a resumed master outgrows the committed log within the same epoch.

    No other node may fetch that longer log.
    """
    cluster = d.cluster
    d.set_manual([d.master])  # keeps it active, as if its monotonic clock had been restored too
    cluster.posts_pause_until = LONG_S
    snapshot = _snapshot(d, d.master, with_memory=True)
    _commit_more(d)
    cluster.posts_pause_until = LONG_S
    d.wait(HEARTBEAT_S)
    lost_records = d.master.running.log.tip - snapshot.log.size
    _crash(cluster.running)
    cluster.restore(snapshot)
    snapshot.start()
    messages = [cluster.history.message((f"resumed-{number}", b"", b"")) for number in range(lost_records + 1)]
    d.master.submit(Attempt(messages, d.majority, d.world.now + FAILOVER_S), lambda _: None)
    d.wait(FAILOVER_S)
    _recover(d)
    d.set_manual([])
    cluster.posts_pause_until = 0.0


# --- several nodes are restored ---------------------------------------------------------------------------------


@_drill_of(ROLLBACK_DRILLS)
def restored_majority(d: Drill) -> None:
    """Each restored node contacts an informed peer first. A manual promotion is needed, but no records are lost."""
    d.wait(MET_S)
    snapshots = [Snapshot(node) for node in (d.master, *d.workers[d.spare :])]
    d.wait(WITNESSED_S)
    committed = d.cluster.checker.committed.batches.copy()
    _crash(_minority(d)[1:])
    witness = d.workers[0]
    _await(d, "the witness", lambda: witness.running.log.stored_size >= committed[-1].end)
    for snapshot in snapshots:
        d.cluster.restore(snapshot)
    for snapshot in snapshots:
        snapshot.start()
        d.wait(2 * CHECK_S)
        snapshot.node.crash()
    witness.crash()
    _start(d, [snapshot.node for snapshot in snapshots])
    d.expect_no_master()
    _start(d, _minority(d))
    d.expect_no_master()
    _accept_data_loss(d, witness)
    if d.cluster.checker.log_of(witness).batches[: len(committed)] != committed:
        d.world.fail(f"invariant 4: {witness.name} has lost committed records")


@_drill_of(ROLLBACK_DRILLS)
def all_restored_from_different_times(d: Drill) -> None:
    """Records are lost, but the loss is detected because each snapshot reveals the rollback of the earlier ones."""
    snapshots = [_snapshot(d, node) for node in (*d.workers, d.master)]
    for snapshot in snapshots:
        d.cluster.restore(snapshot)
    _start(d, d.cluster.nodes.values())
    d.expect_no_master()
    _accept_data_loss(d, d.master)


# --- no node is restored ----------------------------------------------------------------------------------------


@_drill_of(ROLLBACK_DRILLS)
def emptied_while_a_witness_is_down(d: Drill) -> None:
    """A replacement host whose clock is behind must not report a rollback.

    With five nodes, it finishes recovering before the return of a peer that remembers its old disk.
    """
    witness, node, *_ = d.workers
    d.wait(WITNESSED_S)
    witness.crash()
    node.skew_ms = -YEARS_MS
    d.cluster.lose_disk(node)
    d.wait(WITNESSED_S)
    _recover(d)


# --- rollbacks that cannot be detected --------------------------------------------------------------------------


@_drill_of(BEYOND_THE_RULE)
def restored_without_a_witness(d: Drill) -> None:
    """The minority was already down when the snapshot was taken, so the rollback looks like a power failure."""
    d.wait(MET_S)
    _crash(_minority(d))
    _roll_back(d, d.workers[-1])


@_drill_of(BEYOND_THE_RULE)
def all_restored_from_one_moment(d: Drill) -> None:
    _restore_together(d, d.cluster.running)


@_drill_of(BEYOND_THE_RULE)
def majority_restored_while_the_rest_is_down(d: Drill) -> None:
    _restore_together(d, d.workers[: d.majority])


def _restore_together(d: Drill, nodes: Collection[Node]) -> None:
    d.wait(MET_S)
    snapshots = [Snapshot(node) for node in nodes]
    d.wait(WITNESSED_S)
    _crash(d.cluster.running)
    for snapshot in snapshots:
        d.cluster.restore(snapshot)
    _start(d, nodes)
    d.expect_no_master()


@_drill_of(BEYOND_THE_RULE)
def restored_without_a_link_to_the_witness(d: Drill) -> None:
    """With five voters, the restored node and its informed peer both promise to a node that missed the snapshot."""
    candidate, witness = _minority(d)
    d.prefer([candidate])
    d.wait(MET_S)
    candidate.crash()
    snapshot = _snapshot(d, d.workers[-1])
    _lose_records(d, snapshot)
    d.cut([snapshot.node], [witness])
    _tempt(d, snapshot)
