"""Drills: scripted faults with expected outcomes and deadlines, in a healthy cluster with automatic failover.

Random faults can show that no data is lost, but it takes a known fault to show that the master keeps its role
(invariant 20) or is replaced quickly enough (21). Clients keep posting and reading during a drill, and all other
invariants are still checked.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from copy import deepcopy
from itertools import combinations

from replicad.core.effects import CertificateChecked, Obstacle, Promote
from replicad.core.health import Reason
from replicad.core.master import Master
from replicad.core.messages import Truncate
from replicad.log.state import Membership
from tests.simulation.cluster import CHECK_S, FAILOVER_S, GIVE_WAY_S, HEARTBEAT_S, UNHEALTHY_S, Cluster
from tests.simulation.node import Node

LONG_S = 1000.0  # in effect, until the cluster is repaired
#: The failover deadline: two timeouts and four heartbeats, plus time for ten writes and for fetching missing records.
LIVE_S = 2 * FAILOVER_S + 4 * HEARTBEAT_S + 0.05
TIE_S = 4 * HEARTBEAT_S  # time from a split vote to the next campaign: new pre-votes plus the maximum delay
STEADY_S = 4 * FAILOVER_S
FOUND_S = 8 * CHECK_S  # time allowed to detect a disk or link fault
GIVEN_WAY_S = FOUND_S + 2 * FAILOVER_S + LIVE_S
MOST_EPOCHS = 4  # maximum number of epochs that one fault may consume


class Drill:
    """The context for a drill, which starts with all nodes in sync. ``workers`` is in random order."""

    def __init__(self, cluster: Cluster) -> None:
        assert cluster.master is not None
        self.cluster, self.world, self.network = cluster, cluster.world, cluster.network
        self.master, self.epoch = cluster.master, cluster.master.running.epoch
        self.workers = [node for node in cluster.nodes.values() if node is not self.master]
        self.world.rng.shuffle(self.workers)
        self.majority = len(cluster.nodes) // 2 + 1
        self.spare = len(cluster.nodes) - self.majority
        self.fail = cluster.checker.fail

    def wait(self, seconds: float, done: Callable[[], bool] | None = None) -> bool:
        return self.world.run(self.world.now + seconds, done)

    def cut(self, some: Collection[Node], others: Collection[Node], duration_s: float = LONG_S) -> None:
        for one in some:
            for other in others:
                self.network.stall(one.name, other.name, duration_s)
                self.network.stall(other.name, one.name, duration_s)

    def set_manual(self, nodes: Collection[Node]) -> None:
        """Disable automatic failover on ``nodes`` and enable it on all others."""
        self.cluster.without_failover = {node.name for node in nodes}
        for node in self.cluster.running:
            node.reload()

    def prefer(self, nodes: Collection[Node]) -> None:
        """Raise the priority of ``nodes`` so that they campaign first."""
        self.cluster.priorities = {node.name: 100 for node in nodes}
        for node in self.cluster.running:
            node.reload()

    @property
    def has_new_master(self) -> bool:
        master = self.cluster.master
        return master is not None and master.running.epoch > self.epoch

    def expect_new_master(self, within_s: float = LIVE_S, *, invariant: int = 21) -> None:
        """Check that a new master becomes active in time.

        ``within_s`` allows for one split vote. As in Raft, split votes occur by chance and can repeat, so each further
        one extends the deadline.
        """
        is_open, ties = self.wait(within_s, lambda: self.has_new_master), 1
        while not is_open and ties < self._epochs <= MOST_EPOCHS:
            is_open, ties = self.wait(TIE_S, lambda: self.has_new_master), ties + 1
        if not is_open:
            self.fail(invariant, f"no new master after {within_s + (ties - 1) * TIE_S:.2f} s")
        if self._epochs > MOST_EPOCHS:
            self.fail(26, f"one fault has cost {self._epochs} epochs")

    @property
    def _epochs(self) -> int:
        """The number of epochs consumed since the fault."""
        return max(node.running.epoch for node in self.cluster.running) - self.epoch

    def expect_same_master(self, seconds: float = STEADY_S) -> None:
        turns = [node.turns for node in self.cluster.nodes.values()]
        if self.wait(seconds, lambda: turns != [node.turns for node in self.cluster.nodes.values()]):
            self.fail(20, f"a node changed its role, although {self.master.name} reaches a majority")

    @property
    def machine(self) -> Master:
        """The state machine of the original master, which must still hold that role."""
        machine = self.master.running
        assert isinstance(machine, Master)
        return machine

    def idle_or_not(self) -> None:
        """Pause posts in half of the runs, because faults must also be detected in an idle cluster."""
        if self.world.chance(0.5):
            self.cluster.posts_pause_until = self.world.now + GIVEN_WAY_S + UNHEALTHY_S

    def expect_problem(self, node: Node, *reasons: Reason) -> None:
        if not self.wait(FOUND_S, lambda: any(reason in node.monitor.problems for reason in reasons)):
            self.fail(28, f"{node.name} does not report {reasons}, but {list(node.monitor.problems)}")

    def expect_posts_to_commit(self) -> None:
        """Check that the new master keeps its role and can commit posts."""
        master, self.cluster.posts_pause_until = self.cluster.master, 0.0
        assert master is not None
        self.wait(STEADY_S)
        machine = master.running
        if master is self.master or not isinstance(machine, Master) or machine.obstacle:
            self.fail(21, f"{master.name} does not commit posts after {self.master.name} gave way: {machine.detail}")

    def expect_no_master(self) -> None:
        if self.wait(LIVE_S, lambda: self.cluster.master is not None):
            self.fail(23, "a master is open without a majority of whole voters")


DRILLS: dict[str, Callable[[Drill], None]] = {}


def drill(function: Callable[[Drill], None]) -> Callable[[Drill], None]:
    """Register a drill. Select it with ``--fault-mix``, using hyphens instead of underscores in its name."""
    DRILLS[function.__name__.replace("_", "-")] = function
    return function


# --- the master fails -------------------------------------------------------------------------------------------


@drill
def killed_master(d: Drill) -> None:
    for node in (d.master, *d.workers[: d.world.rng.randrange(d.spare)]):
        node.crash()
    d.expect_new_master()


@drill
def killed_voter(d: Drill) -> None:
    """A voter restarts in the middle of the election."""
    d.master.crash()
    d.wait(d.world.between(HEARTBEAT_S, 2 * HEARTBEAT_S))
    d.cluster.restart(d.workers[0].name)
    d.expect_new_master()


@drill
def killed_source(d: Drill) -> None:
    """The next master is missing records, and the node from which it is fetching them crashes."""
    behind, *others = d.workers
    d.prefer([behind])
    d.cut([behind], [d.master])
    d.wait(FAILOVER_S)
    d.master.crash()
    if d.spare > 1 and d.wait(LIVE_S, lambda: "fetching" in behind.running.detail):
        next(node for node in others if node.name in behind.running.detail).crash()
    d.expect_new_master(LIVE_S + UNHEALTHY_S)


@drill
def paused_master(d: Drill) -> None:
    d.master.pause(LONG_S)
    d.expect_new_master()


@drill
def hung_disk(d: Drill) -> None:
    d.master.storage.hangs_until = d.world.now + 5 * FAILOVER_S + LIVE_S
    d.expect_new_master(5 * FAILOVER_S + LIVE_S)


@drill
def full_disk(d: Drill) -> None:
    """The master must be replaced even though it cannot write anything."""
    d.master.fill_disk(LONG_S, share=1.0)
    d.expect_new_master()


@drill
def power_cut(d: Drill) -> None:
    """Only a majority restarts after a power failure. One node may hold a promise from a failed campaign."""
    nodes = d.world.rng.sample([d.master, *d.workers], d.majority)
    for node in d.cluster.running:
        node.crash()
    if d.world.chance(0.5):
        d.epoch += 50
        nodes[0].storage.store.set_promise(d.epoch, nodes[0].name)
        d.cluster.checker.promised(nodes[0], d.epoch, nodes[0].name)
    for node in nodes:
        d.cluster.start(node.name)
    d.expect_new_master()


@drill
def clean_stop(d: Drill) -> None:
    """The master hands over before it stops (invariant 25). The checker compares the logs after the switchover."""
    machine, checker = d.master.running, d.cluster.checker
    assert isinstance(machine, Master)
    unknown = checker.unknown_outcomes
    d.master.switchover(machine.successor)
    d.wait(HEARTBEAT_S, lambda: not d.master.is_master)
    d.master.crash()
    d.expect_new_master(HEARTBEAT_S, invariant=25)
    if checker.unknown_outcomes > unknown:
        d.fail(25, "the outcome of a post is unknown after a clean stop")


@drill
def unknown_key(d: Drill) -> None:
    """One worker cannot verify the latest records. If it campaigns, it must yield to another candidate."""
    d.prefer(d.workers[:1])
    d.cluster.keys.replace_at_once(d.master.name, unknown_to=d.workers[0].name)
    d.wait(FAILOVER_S)
    d.master.crash()
    if d.spare > 1:
        d.expect_new_master(LIVE_S + UNHEALTHY_S)


@drill
def manual_failover(d: Drill) -> None:
    """An operator replaces an isolated master. When the new master fails, the old one must not take over."""
    d.set_manual(d.cluster.running)
    d.cut([d.master], d.workers)
    d.workers[0].happen(Promote())
    d.expect_new_master()
    d.wait(HEARTBEAT_S)
    d.workers[0].crash()
    d.cut([d.master], d.workers, 0.0)
    if d.world.chance(0.5):
        d.cluster.restart(d.master.name)
    d.wait(LIVE_S + UNHEALTHY_S)
    if d.cluster.master is not None:
        d.fail(8, f"{d.cluster.master.name} is the master, and nobody wanted it to be")
    d.set_manual([])


# --- the network fails ------------------------------------------------------------------------------------------


@drill
def broken_links(d: Drill) -> None:
    nodes = [d.master, *d.workers]
    reaches = dict.fromkeys(nodes, 1)
    for one, other in combinations(nodes, 2):
        if d.world.chance(0.5):
            d.cut([one], [other])
        else:
            reaches[one] += 1
            reaches[other] += 1
    if reaches[d.master] >= d.majority:
        d.expect_same_master()
    elif any(count >= d.majority and node.running.settings.priority for node, count in reaches.items()):
        d.expect_new_master()


@drill
def old_master_returns(d: Drill) -> None:
    """A master returns with unreplicated records, while the new one has batches that are not on its disk yet."""
    d.cut([d.master], d.workers)
    d.expect_new_master()
    for node in d.workers:
        node.storage.hangs_until = d.world.now + 2 * FAILOVER_S
    d.wait(FAILOVER_S)


@drill
def firewall(d: Drill) -> None:
    """The workers can connect to the master, but it cannot connect to them."""
    d.network.blocked.add(d.master.name)
    for stream in list(d.master.outbound.values()):
        stream.master_hangs_up("connection reset")
    d.expect_new_master()


@drill
def large_batches(d: Drill) -> None:
    """Heartbeats queue up behind a large batch for longer than the failover timeout."""
    d.wait(FAILOVER_S, lambda: bool(d.master.running.log.tip > d.master.running.log.stored_size))
    for stream in d.master.outbound.values():
        stream.to_worker.delay(1.3 * FAILOVER_S)
    d.expect_same_master()


@drill
def late_frame(d: Drill) -> None:
    """The Truncate frame from the start of a session is delivered a second time."""
    d.master.outbound[d.workers[0].name].to_worker.send(Truncate(1))
    d.expect_same_master()


@drill
def two_sites(d: Drill) -> None:
    """Two candidates cannot reach each other, and each is closer to a different group of voters."""
    d.prefer(d.workers[:2])
    d.network.dial_jitter_s = 0.0  # so that random jitter cannot break the tie
    d.master.crash()
    if d.spare > 1:
        d.cut(d.workers[:1], d.workers[1:2])
    d.network.far = {node.name for node in d.workers[::2]}
    d.expect_new_master(2 * LIVE_S)


# --- a node or link is degraded ---------------------------------------------------------------------------------


@drill
def master_not_callable(d: Drill) -> None:
    """A firewall blocks connections to the master, but its outgoing connections still work."""
    d.idle_or_not()
    d.network.firewalled |= {(node.name, d.master.name) for node in d.workers}
    d.expect_new_master(GIVEN_WAY_S)
    d.expect_posts_to_commit()
    d.expect_problem(d.master, Reason.NOT_CALLABLE)


@drill
def master_with_a_slow_disk(d: Drill) -> None:
    d.idle_or_not()
    d.master.storage.slow_s = d.world.between(1.2, 6.0) * CHECK_S
    d.expect_new_master(GIVEN_WAY_S)
    d.expect_posts_to_commit()
    d.expect_problem(d.master, Reason.DISK_SLOW, Reason.DISK_STALLED)


@drill
def master_sends_only_small_frames(d: Drill) -> None:
    """The master cannot send large frames, but still receives its workers' pre-vote requests."""
    d.idle_or_not()
    d.network.narrow |= {(d.master.name, node.name) for node in d.workers}
    d.expect_new_master(GIVEN_WAY_S + UNHEALTHY_S)
    d.expect_posts_to_commit()


@drill
def idle_master_with_a_full_disk(d: Drill) -> None:
    """The disk is full but no write fails, as when a load balancer stops sending posts to an unready master."""
    d.cluster.posts_pause_until = d.world.now + GIVEN_WAY_S + FAILOVER_S
    d.wait(FAILOVER_S)
    d.master.fill_disk(LONG_S, share=0.0)
    d.expect_new_master(GIVEN_WAY_S)


@drill
def disks_of_idle_workers_are_full(d: Drill) -> None:
    d.cluster.posts_pause_until = d.world.now + FOUND_S
    for node in d.workers:
        node.fill_disk(LONG_S, share=0.0)
    d.expect_same_master(FOUND_S)
    if d.machine.obstacle is not Obstacle.NO_MAJORITY:
        d.fail(28, f"no worker has space for records, and the master reports {d.machine.obstacle}")


@drill
def expired_certificate(d: Drill) -> None:
    """The master must step down, skipping any preferred worker whose certificate has also expired."""
    expired = [d.master, *d.workers[: d.spare - 1]]
    d.prefer(expired)
    for node in expired:
        node.happen(CertificateChecked(has_expired=True))
    d.expect_new_master(GIVEN_WAY_S)
    if d.cluster.master in expired:
        d.fail(21, "the new master's certificate has expired")
    for node in expired:
        node.happen(CertificateChecked(has_expired=False))


@drill
def all_disks_are_slow(d: Drill) -> None:
    """The master must keep its role, even while the disks recover, because no other node would do better."""
    for node in d.cluster.running:
        node.storage.slow_s = 1.5 * CHECK_S
    d.expect_same_master(GIVEN_WAY_S)
    d.expect_problem(d.master, Reason.DISK_SLOW)
    for node in d.cluster.running:
        node.storage.slow_s = 0.0
    d.expect_same_master()


@drill
def disks_of_the_workers_hang(d: Drill) -> None:
    d.idle_or_not()
    for node in d.workers:
        node.storage.hangs_until = d.world.now + GIVEN_WAY_S
    d.expect_same_master(FOUND_S + 2 * CHECK_S)
    if d.machine.obstacle is not Obstacle.NO_MAJORITY or d.machine.spare >= 0:
        d.fail(28, f"no worker stores records, and the master reports {d.machine.obstacle}, {d.machine.spare} spare")
    d.expect_problem(d.workers[0], Reason.DISK_STALLED)


@drill
def one_worker_works_in_part(d: Drill) -> None:
    """The master must keep its role and stop counting the degraded worker toward fault tolerance."""
    d.idle_or_not()
    worker, spare = d.workers[0], d.machine.spare
    match d.world.rng.randrange(3):
        case 0:
            worker.storage.slow_s = 2 * CHECK_S
        case 1:
            d.network.narrow.add((d.master.name, worker.name))
        case _:
            d.network.firewalled.add((d.master.name, worker.name))
    d.expect_same_master(FOUND_S)
    if d.wait(GIVEN_WAY_S, lambda: d.machine.spare != spare - 1 or d.machine.obstacle is not None):
        d.fail(28, f"the master reports {d.machine.spare} spare voters and {d.machine.obstacle}")


@drill
def one_worker_cannot_call_the_master(d: Drill) -> None:
    d.network.firewalled.add((d.workers[0].name, d.master.name))
    d.expect_same_master(GIVEN_WAY_S)
    d.expect_problem(d.workers[0], Reason.LINK_DOWN)


@drill
def manual_master_only_reports(d: Drill) -> None:
    d.set_manual(d.cluster.running)
    d.master.storage.slow_s = 2 * CHECK_S
    d.network.firewalled |= {(node.name, d.master.name) for node in d.workers}
    d.expect_same_master(GIVEN_WAY_S)
    d.expect_problem(d.master, Reason.DISK_SLOW)
    d.expect_problem(d.master, Reason.NOT_CALLABLE)
    d.cluster.repair()
    d.wait(FOUND_S)
    d.set_manual([])


@drill
def fault_returns_to_the_same_master(d: Drill) -> None:
    """A node has to step down twice. The checker verifies that it waits for the minimum interval."""
    closed = {(node.name, d.master.name) for node in d.workers}
    d.network.firewalled |= closed
    d.expect_new_master(GIVEN_WAY_S)
    d.network.firewalled.clear()
    d.wait(FOUND_S, d.cluster.in_sync)
    d.wait(2 * CHECK_S)
    d.cluster.move_master(d.master.name, by_the_old=True)
    if d.wait(LIVE_S, lambda: d.cluster.master is d.master):
        d.epoch = d.master.running.epoch
        d.network.firewalled |= closed
        d.expect_new_master(GIVE_WAY_S + LIVE_S)


# --- lost disks and cloned nodes --------------------------------------------------------------------------------


@drill
def emptied_majority(d: Drill) -> None:
    """A majority with empty disks must not start a second log, whether or not the remaining nodes are running."""
    nodes = list(d.cluster.nodes.values())
    for node in nodes:
        node.crash()
    for node in nodes[: d.majority]:
        d.cluster.lose_disk(node)
    d.expect_no_master()
    for node in nodes[d.majority :]:
        d.cluster.start(node.name)
    d.expect_no_master()


@drill
def promotion_over_an_emptied_disk(d: Drill) -> None:
    """Only a bare majority has the latest records. One of those nodes loses its disk, and the rest are down."""
    behind, (emptied, *others) = d.workers[: d.spare], d.workers[d.spare :]
    for node in behind:
        node.crash()
    d.wait(FAILOVER_S)
    for node in (d.master, *others):
        node.crash()
    d.cluster.lose_disk(emptied)
    for node in behind:
        d.cluster.start(node.name)
    behind[0].happen(Promote())
    d.expect_no_master()


@drill
def data_loss_accepted(d: Drill) -> None:
    """A majority loses committed records, and the operator accepts the loss while nodes crash (invariant 29)."""
    cluster, world, nodes = d.cluster, d.world, [d.master, *d.workers]
    behind, lost = d.workers[: d.spare], [d.master, *d.workers[d.spare :]]
    history = d.master.running.log.history
    for node in behind:
        node.crash()
    d.wait(FAILOVER_S)
    for node in lost:
        node.crash()
    for node in lost:
        cluster.lose_disk(node)
    cluster.checker.histories.data_loss_accepted = True
    for crashes in (*[True] * 6, *[False] * 4):
        for node in nodes:
            cluster.start(node.name)
        if cluster.master is None:
            world.rng.choice(nodes).happen(Promote(accept_data_loss=True))
        d.wait(world.around(HEARTBEAT_S) if crashes else LIVE_S)
        if crashes:
            world.rng.choice(nodes).crash()
    if (master := cluster.master) is None or master.running.log.history in ("", history):
        world.fail("invariant 29: no master has begun a new history after the data loss")


@drill
def emptied_disk_meets_old_master(d: Drill) -> None:
    """An isolated old master is still active when one of the new master's voters returns with an empty disk."""
    d.set_manual([d.master])
    d.cluster.posts_pause_until = d.world.now + LIVE_S + STEADY_S  # lets the old master commit its entire log
    d.wait(HEARTBEAT_S)
    d.cut([d.master], d.workers)
    d.expect_new_master()
    emptied, *others = d.workers
    d.cut([emptied], others)
    d.cut([emptied], [d.master], 0.0)
    d.cluster.lose_disk(emptied)
    d.wait(STEADY_S)
    d.set_manual([])


@drill
def disk_lost_in_an_election(d: Drill) -> None:
    """A voter makes a promise, then loses its disk before the other nodes learn of the new epoch."""
    d.master.crash()
    d.wait(LIVE_S, lambda: any(node.is_master for node in d.workers))
    candidates = [node for node in d.workers if node.is_master]
    if voters := [node for node in d.workers if not node.is_master]:
        first, *others = voters
        d.cut(candidates, others[: d.majority - 2], HEARTBEAT_S)
        d.cut(candidates, others[d.majority - 2 :])
        d.wait(d.world.between(0.0, HEARTBEAT_S / 2))
        d.cluster.lose_disk(first)
    d.wait(STEADY_S)


@drill
def restored_node(d: Drill) -> None:
    """A node in a running cluster is restored from a backup, so it has a new log ID and a much higher promise."""
    node = d.workers[0]
    node.crash()
    store, node.storage.store = node.storage.store, node.storage.store.copy()
    node.storage.store.set_promise(d.epoch + 1_000_000, node.name, Membership(log_id=2))
    d.cluster.start(node.name)
    d.expect_same_master()
    node.crash()
    node.storage.store = store


@drill
def removed_node(d: Drill) -> None:
    """A node that its peers have removed from their configs is started, and must shut itself down."""
    node, wanted = d.workers[0], d.cluster.members.wanted
    node.crash()
    d.cluster.members.wanted = {name: vote for name, vote in wanted.items() if name != node.name}
    d.cluster.checker.same_lists = False
    for other in d.cluster.running:
        d.cluster.restart(other.name)
    d.cluster.start(node.name)
    if not d.wait(LIVE_S + UNHEALTHY_S, lambda: node.machine is None):
        d.world.fail(f"{node.name} was removed, and does not stop")
    d.cluster.members.wanted = wanted


@drill
def clone(d: Drill) -> None:
    """A stale clone of a node starts alongside the original while other nodes restart (invariant 27)."""
    original, *others = d.world.rng.sample([d.master, *d.workers], len(d.cluster.nodes))
    copy = Node(d.cluster, original.name, is_copy=True)
    copy.storage.store = original.storage.store.copy()
    d.cluster.checker.copies[copy] = deepcopy(d.cluster.checker.log_of(original))
    d.wait(FAILOVER_S)
    for node in others:
        if d.world.chance(0.6):
            node.crash()
            d.world.after(d.world.around(HEARTBEAT_S), d.cluster.start, node.name)
    copy.start()
    if not d.wait(STEADY_S, lambda: copy.machine is None):
        d.fail(27, f"the copy of {original.name} still runs")
