"""A simulated cluster and its operator, who starts nodes, chooses the master and repairs the cluster."""

from __future__ import annotations

import math

from replicad.core.effects import Promote, State
from replicad.core.master import Master
from replicad.core.settings import CoreSettings
from replicad.log.state import Membership, StoreState
from tests.simulation.backups import Backups, seeded_store
from tests.simulation.disk import StableStorage
from tests.simulation.histories import Histories
from tests.simulation.history import History
from tests.simulation.invariants import Checker, DurableLog
from tests.simulation.keys import Keys
from tests.simulation.members import Members
from tests.simulation.network import Network
from tests.simulation.node import Node
from tests.simulation.profile import Profile
from tests.simulation.snapshots import Snapshot
from tests.simulation.world import World
from tests.support.memory_store import MemoryStore

CLUSTER = "simulated"
HEARTBEAT_S, FAILOVER_S, UNHEALTHY_S = 0.05, 0.25, 0.4
CHECK_S, GIVE_WAY_S = 0.15, 3.0
SLOWEST_DISK_S = 0.05  # a slower disk would dominate the run


class Cluster:
    """The simulated nodes and their operator.

    ``appointed`` is the node that the operator wants as master. Initially, this is the node configured with that role.
    """

    def __init__(self, world: World, profile: Profile) -> None:
        self.world, self.profile = world, profile
        self.history = History()
        self.network = Network(world, profile)
        names = [f"node-{number}" for number in range(1, profile.nodes + profile.spare_nodes + 1)]
        histories = Histories(world, names[: profile.nodes], may_upgrade=not profile.drill)
        self.checker = Checker(
            world, self.history, histories, voters=profile.nodes, same_lists=not profile.changes_nodes
        )
        self.name = CLUSTER
        self.keys = Keys(self, names)
        self.nodes = {name: Node(self, name) for name in names}
        self.disk_s = {name: self._disk_s() for name in names}
        self.appointed = names[0]
        self.members = Members(self, names, profile.nodes)
        self.backups = Backups(self)
        self.calm = False  # once set, the operator stops making random changes
        self._tended = 0  # promotions since the last repair
        self.posts_pause_until = 0.0
        self.without_failover: set[str] = set()  # nodes whose config disables automatic failover
        self.priorities = {world.rng.choice(names): each for each in (0, 2) if profile.automatic and world.chance(0.5)}
        self._lost_disks: dict[str, tuple[StableStorage, DurableLog]] = {}  # each node's last valid disk
        self.nodes[names[0]].storage.store.set_promise(0, "", Membership(log_id=1, partial=True, bootstrap=True))

    def _disk_s(self) -> float:
        profile = self.profile
        return min(SLOWEST_DISK_S, profile.disk_s * math.pow(profile.uneven, self.world.between(-1.0, 1.0)))

    def settings(self, name: str) -> CoreSettings:
        """Return the node's settings, with limits and timeouts small enough to be reached within seconds."""
        profile, votes = self.profile, self.members.knows(name)
        return CoreSettings(
            cluster=CLUSTER,
            node=name,
            workers=tuple(other for other in votes if other != name),
            non_voters=frozenset(each for each, vote in votes.items() if not vote),
            min_nodes=profile.min_nodes,
            batch_bytes=400,
            batch_records=profile.batch_records,
            window_bytes=profile.window_bytes,
            read_bytes=profile.read_bytes,
            cache_bytes=profile.cache_bytes,
            recent_ids=profile.recent_ids,
            waiting_frames=profile.waiting_frames,
            heartbeat_s=HEARTBEAT_S,
            suspect_s=0.15,
            unhealthy_s=UNHEALTHY_S,
            failover_s=FAILOVER_S,
            priorities=self.priorities,
            automatic_failover=profile.automatic and name not in self.without_failover,
            announce_s=0.005,
            unstored_batches=profile.unstored_batches,
            retry_store_s=0.05,
            check_s=CHECK_S,
            step_down_interval_s=GIVE_WAY_S,
        )

    def loaded(self, node: Node) -> StoreState:
        """Return the state that a starting process reads from its disk."""
        return node.storage.store.load()

    def start(self, name: str) -> None:
        """Start the node if it is not already running."""
        node = self.nodes[name]
        if node.machine is None:
            self.members.read(name)
            self.checker.histories.starts(node)
            if self.members.knows(name):
                node.start()

    def lose_disk(self, node: Node, backup: MemoryStore | None = None) -> None:
        """Restart a node with a new disk, except during bootstrap, when that could legitimately start a new log.

        The disk is seeded from ``backup``. By default, it is either empty or seeded from a random backup.
        """
        if any(each.storage.store.load().membership.bootstrap for each in self.nodes.values()):
            return
        if any(log.is_unaware for log in self.checker.logs.values()):  # peers must still detect that rollback
            return
        self.world.log("fault", "EMPTIES the disk of", node.name)
        self._take_disk(node)
        node.storage = StableStorage()
        self.checker.lost_disk(node)
        backup = backup or self.backups.choose()
        if backup:
            self.world.log("operator", "SEEDS", node.name, "from offset", backup.begin, "to", backup.load().size)
            node.storage.store = seeded_store(backup, node.name)
            self.checker.seeded(node)
        self.start(node.name)

    def restore(self, snapshot: Snapshot) -> None:
        """Crash a node and roll its disk back to a snapshot."""
        node = snapshot.node
        self.world.log("fault", "RESTORES the disk of", node.name)
        self._take_disk(node)
        had_wrong_clock = node.storage.had_wrong_clock
        node.storage = snapshot.storage.copy()
        node.storage.had_wrong_clock |= had_wrong_clock
        self.checker.restored(node, snapshot.log)

    def _take_disk(self, node: Node) -> None:
        node.crash()
        if node.name in self._whole:
            self._lost_disks[node.name] = (node.storage, self.checker.log_of(node))

    def _find_lost_disks(self) -> None:
        """If too few valid disks remain, bring the lost ones back as though they had only been unmounted."""
        partial = [name for name in self._lost_disks if self.checker.logs[name].partial]
        if self.checker.same_lists and 2 * len(self._whole) > len(self.nodes):
            return
        for name in partial:
            self.nodes[name].crash()
            if self.checker.logs[name].partial:  # a write in flight at the crash may have completed recovery
                self.nodes[name].storage, self.checker.logs[name] = self._lost_disks.pop(name)

    @property
    def _whole(self) -> list[str]:
        return [name for name, log in self.checker.logs.items() if not (log.partial or log.is_unaware)]

    @property
    def is_whole(self) -> bool:
        return len(self._whole) == len(self.nodes)

    def restart(self, name: str) -> None:
        self.nodes[name].crash()
        self.start(name)

    def move_master(self, name: str, *, by_the_old: bool) -> None:
        """Make ``name`` the master, by switchover if ``by_the_old`` is set and by promotion otherwise."""
        old, self.appointed = self.master, name
        self.members.appoint(name)
        self.checker.called(name)
        self.world.log("operator", "MAKES", name, "master", "by a switchover" if by_the_old and old else "")
        if self.nodes[name].machine is None or self.members.is_stale(name):
            self.restart(name)
        if by_the_old and old is not None:
            old.switchover(name)
        else:
            self.nodes[name].happen(Promote())

    @property
    def running(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.machine is not None]

    @property
    def master(self) -> Node | None:
        """The active master, if any. If several nodes claim the role, the one with the highest epoch."""
        masters = [
            node for node in self.running if isinstance(node.machine, Master) and node.machine.state is State.OPEN
        ]
        return max(masters, key=lambda node: node.running.epoch, default=None)

    def repair(self, *, but: frozenset[str] = frozenset()) -> None:
        """Clear all faults and start every node except those in ``but``, which are stopped."""
        self.calm, self._tended = True, 0
        self.network.heal()
        self.keys.finish()
        self._find_lost_disks()
        if self.profile.changes_nodes:
            self.members.include_all()
        for stream in list(self.network.streams.values()):
            if not self.profile.honest:
                stream.lose("the nasty network is over")
        for name, node in self.nodes.items():
            node.storage.full_until = node.storage.slow_s = 0.0
            if name in but:
                node.crash()
                continue
            node.wake_up()
            node.watch_space()
            stale = node.machine is not None and self.members.is_stale(name)
            if node.machine is None or stale or name in self.checker.histories.old:
                self.restart(name)

    def tend(self) -> None:
        """Promote a node, as an operator would, if there is no active master and an election cannot be relied on."""
        begin = max((node.storage.store.begin for node in self.running), default=0)
        may_need_promotion = begin and 0 in self.priorities.values()  # only a priority-0 node may have the log
        if self.master is not None or (self.profile.automatic and self.checker.same_lists and not may_need_promotion):
            return
        self._tended += 1
        whole = [node.name for node in self.running if node.name in self._whole]
        if self._tended > 2 and self.profile.changes_nodes and whole:
            # All voters were replaced by nodes that do not have the log yet, so replicate it to them first.
            self.members.wanted = {name: name in whole for name in self.nodes}
            self.repair()
        if begin and whole:  # pick the most advanced log, as the other nodes' errors would advise
            voters = [name for name in whole if name in self.members.voters] or whole
            self.move_master(max(voters, key=self._log_position), by_the_old=False)
        elif whole:
            self.move_master(self.appointed if self.appointed in whole else whole[0], by_the_old=False)

    def _log_position(self, name: str) -> tuple[int, int]:
        log = self.nodes[name].running.log
        return log.last_epoch, log.tip

    def in_sync(self, *, but: frozenset[str] = frozenset()) -> bool:
        """Return whether a master is active and all nodes except ``but`` have stored and committed its full log."""
        master = self.master
        if master is None or any(node.unanswered for node in self.running):
            return False
        if master.running.settings.voter_list != tuple(self.members.voters):
            return False
        if self.calm and not but and not master.running.log.history:
            return False
        tip = master.running.log.tip
        return all(
            node.machine is not None
            and node.machine.log.stored_size == tip == node.machine.log.tip
            and node.machine.log.commit_size == tip
            and not node.machine.log.membership.partial
            for name, node in self.nodes.items()
            if name not in but
        )
