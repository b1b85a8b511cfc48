"""Run one simulation. Start reading the simulator here.

The real state machines run on simulated nodes (node.py), disks (disk.py) and a simulated network (network.py), and
invariants.py checks every step. A run has up to three phases: one with random faults (faults.py) or a scripted drill
(drills.py), one without faults but with a minority of the nodes down, and one with all nodes healthy. At the end, all
logs must match each other and the responses that clients received.
"""

from __future__ import annotations

import traceback
from dataclasses import dataclass, fields, replace
from random import Random

from replicad.core.worker import Worker
from replicad.log.check import check_batch
from replicad.log.tree import Tree
from replicad.log.voters import commit_quorum
from tests.simulation.clients import LinearizableReader, Poster, Tail
from tests.simulation.cluster import CHECK_S, CLUSTER, Cluster
from tests.simulation.describe import describe
from tests.simulation.drills import DRILLS, Drill
from tests.simulation.faults import Storm
from tests.simulation.profile import ANY_DRILL, MIXED, NEVER, Profile, draw
from tests.simulation.retention import Retention
from tests.simulation.retention_drills import RETENTION_DRILLS
from tests.simulation.rollback_drills import BEYOND_THE_RULE, ROLLBACK_DRILLS
from tests.simulation.seeding_drills import SEEDING_DRILLS
from tests.simulation.world import World

TEND_S = 2.0  # how often the operator checks that there is a master
CALM_S = 60.0  # simulated time allowed to converge; a healthy cluster needs less than a second
STEADY_S = 1.0  # four failover timeouts
KEEP_S = (0.02, 0.05, 0.15, 0.4)
CALM_POSTS = 3  # per client
CALM_ACTIONS = 60_000  # a cluster that needs more steps than this is not converging
ROLLBACK_SHARE = 0.3  # fraction of eligible runs that include rollbacks
ROLLBACK_RUN_S = 2.5  # minimum length of the fault phase, because a rollback takes time to become detectable
ALL_DRILLS = DRILLS | RETENTION_DRILLS | ROLLBACK_DRILLS | SEEDING_DRILLS | BEYOND_THE_RULE


@dataclass(frozen=True, slots=True)
class Scenario:
    """The parameters needed to reproduce a run."""

    seed: int
    nodes: int | None = None
    fault_mix: str = MIXED
    retention: bool = False
    rollbacks: bool = True  # allow random rollbacks and seeding; disabled for fixed seeds that were found without them

    @property
    def command(self) -> str:
        """The command that replays this scenario."""
        nodes = f" --nodes {self.nodes}" if self.nodes else ""
        fault_mix = f" --fault-mix {self.fault_mix}" if self.fault_mix != MIXED else ""
        retention = " --retention" if self.retention else ""
        rollbacks = "" if self.rollbacks else " --no-rollbacks"
        return f"python -m tests.simulation --seed {self.seed}{nodes}{fault_mix}{retention}{rollbacks}"


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a scenario; ``report`` is empty if it passed."""

    scenario: Scenario
    steps: int
    records: int  # number of committed records
    root: bytes  # root hash of the committed log
    report: str = ""

    @property
    def ok(self) -> bool:
        return not self.report


def simulate(scenario: Scenario) -> Outcome:
    """Run a scenario to completion or until an invariant is violated."""
    profile = draw(Random(f"profile {scenario.seed}"), nodes=scenario.nodes, fault_mix=scenario.fault_mix)
    if scenario.retention or profile.drill in (*RETENTION_DRILLS, "restored-below-the-begin", "seeded-below-the-begin"):
        profile = replace(profile, keep_s=Random(f"keep {scenario.seed}").choice(KEEP_S))
    if _has_rollbacks(scenario, profile):
        profile = replace(profile, has_rollbacks=True, duration_s=max(profile.duration_s, ROLLBACK_RUN_S))
    world = World(scenario.seed)
    cluster = Cluster(world, profile)
    if scenario.rollbacks and (profile.drill or profile.lose_every_s != NEVER):
        cluster.backups.take_regularly()
    report = ""
    try:
        _run(cluster)
    except Exception as exc:  # any exception counts as a failure of this seed
        report = _report(scenario, cluster, exc)
    committed = cluster.checker.committed
    root = committed.batches[-1].root if committed.batches else b""
    return Outcome(scenario, world.actions, committed.size, root, report)


def _has_rollbacks(scenario: Scenario, profile: Profile) -> bool:
    if profile.drill not in ("", ANY_DRILL):
        return profile.drill in ROLLBACK_DRILLS | BEYOND_THE_RULE
    # Rollback detection relies on in-order delivery, and a node that is added later cannot reveal a rollback.
    is_covered = profile.nodes >= 3 and profile.honest and not profile.changes_nodes
    return scenario.rollbacks and is_covered and Random(f"rollbacks {scenario.seed}").random() < ROLLBACK_SHARE


def _run(cluster: Cluster) -> None:
    world, profile = cluster.world, cluster.profile
    for name in cluster.nodes:
        cluster.start(name)
    if profile.drill or world.chance(0.8):  # bootstrap needs all nodes, so it would rarely finish during faults
        world.run(TEND_S, cluster.in_sync)
    posters = [Poster(cluster, number) for number in range(profile.clients)]
    Tail(cluster)
    Tail(cluster)
    LinearizableReader(cluster)
    if profile.keep_s != NEVER:
        Retention(cluster)
    if profile.drill:
        drills = DRILLS if profile.keep_s == NEVER else RETENTION_DRILLS  # the others would miss their deadlines
        if profile.has_rollbacks and profile.keep_s == NEVER:
            drills = ROLLBACK_DRILLS
        name = world.rng.choice(list(drills)) if profile.drill == ANY_DRILL else profile.drill
        world.run(world.now + world.between(0.05, 0.15))
        world.log("fault", "DRILL", name)
        ALL_DRILLS[name](Drill(cluster))
        if cluster.checker.histories.data_loss_accepted:  # the logs no longer match the responses to clients
            return
    else:
        _storm(cluster, posters)
    _calm(cluster, posters, "all nodes well", dead=frozenset())
    if profile.automatic:
        _stays_calm(cluster)
    _check_final_state(cluster)


def _storm(cluster: Cluster, posters: list[Poster]) -> None:
    storm = Storm(cluster)
    cluster.world.run(cluster.world.now + cluster.profile.duration_s)
    storm.end()
    if cluster.profile.changes_nodes or not cluster.is_whole:  # recover first, so that any minority can be stopped
        _calm(cluster, posters, "all nodes in the config", dead=frozenset())
    if minority := _minority(cluster):
        _calm(cluster, posters, "a minority dead", dead=minority)


def _minority(cluster: Cluster) -> frozenset[str]:
    """Choose as many voters as can be down without blocking commits, or none in half of the runs."""
    others = [name for name in cluster.members.voters if name != cluster.appointed]
    count = (len(others) + 1) - commit_quorum(len(others) + 1)
    return frozenset(cluster.world.rng.sample(others, count)) if cluster.world.chance(0.5) else frozenset()


def _calm(cluster: Cluster, posters: list[Poster], what: str, *, dead: frozenset[str]) -> None:
    """Run without faults while ``dead`` nodes stay down. All posts must complete and the other nodes converge."""
    world = cluster.world
    world.log("operator", "REPAIRS ALL;", what, sorted(dead))
    cluster.repair(but=dead)
    for poster in posters:
        poster.finish(CALM_POSTS)

    def done() -> bool:
        return all(poster.idle for poster in posters) and cluster.in_sync(but=dead)

    calm_until, last_action = world.now + CALM_S, world.actions + CALM_ACTIONS
    while not done() and world.now < calm_until and world.actions < last_action:
        for name, node in cluster.nodes.items():
            if node.was_removed and name not in dead:  # it shut down just after being re-added
                cluster.start(name)
        cluster.tend()
        world.run(min(world.now + TEND_S, calm_until), done)
    if not done():
        machines = {name: node.machine for name, node in cluster.nodes.items() if node.machine is not None}
        sizes = {name: (m.state.value, m.log.tip, m.log.commit_size, m.detail) for name, m in machines.items()}
        world.fail(f"invariant 17, with {what}: the cluster does not become level: {sizes}")


def _stays_calm(cluster: Cluster) -> None:
    """Check that the epoch is stable in the absence of faults (26), once the last command or fault has settled."""

    def is_settled() -> bool:
        workers = [node.machine for node in cluster.running if isinstance(node.machine, Worker)]
        candidates = [node for node in cluster.running if node.is_master and node is not cluster.master]
        has_command = any(w.election.request for w in workers) or any(node.was_asked_to_lead for node in candidates)
        has_fault = any(
            cluster.world.now < node.storage.slow_until + CHECK_S
            or any(map(any, node.monitor.observed.reports.values()))
            for node in cluster.running
        )
        return cluster.in_sync() and not (has_command or has_fault)

    if not is_settled() and not cluster.world.run(cluster.world.now + CALM_S, is_settled):
        cluster.world.fail(f"invariant 28: faults stay reported: {[node.monitor.observed for node in cluster.running]}")
    epochs = {name: node.running.epoch for name, node in cluster.nodes.items()}
    cluster.world.run(cluster.world.now + STEADY_S)
    if (now := {name: node.running.epoch for name, node in cluster.nodes.items()}) != epochs:
        cluster.world.fail(f"invariant 26: without a fault, the epochs changed from {epochs} to {now}")


def _check_final_state(cluster: Cluster) -> None:
    """Check that all logs are identical, pass verification and match the responses to clients."""
    checker, world = cluster.checker, cluster.world
    for name, log in checker.logs.items():
        if log.batches != checker.committed.batches:
            world.fail(f"{name}'s log is not the committed one in the end")
        store = cluster.nodes[name].storage.store
        if store.read(store.begin, max_bytes=1 << 62) != [b for b in log.batches if b.first_offset >= store.begin]:
            world.fail(f"{name}'s store is not what was stored in it")
    for node in cluster.running:
        checker.knows_its_voters(node)
    checker.check_answers()
    _audit(cluster)


def _audit(cluster: Cluster) -> None:
    """Verify every leaf, root and signature using only the public keys."""
    tree, last_epoch, ids = Tree(), 0, list[str]()
    keyring = cluster.keys.retired()
    for batch in cluster.checker.committed.batches:
        append, tree = check_batch(
            batch,
            tree=tree,
            last_epoch=last_epoch,
            cluster=CLUSTER,
            keyring=keyring,
        )
        last_epoch = batch.epoch
        ids += append.ids
    if len(set(ids[cluster.checker.begin :])) != tree.size - cluster.checker.begin:
        cluster.world.fail("an id stands twice in the log")


def _report(scenario: Scenario, cluster: Cluster, exc: Exception) -> str:
    """Describe a failure: the seed's profile, the last steps, the error, and the replay command."""
    world = cluster.world
    fault_mix = {
        field.name: value
        for field in fields(Profile)
        if (value := getattr(cluster.profile, field.name)) not in (NEVER, 0.0)
    }
    lines = [
        f"seed {scenario.seed} fails after {world.actions} steps at {world.now:.6f} s",
        f"profile: {describe(fault_mix)}",
        *world.transcript(describe),
        "",
        *traceback.format_exception(exc)[-4:],
        f"seed {scenario.seed}: {type(exc).__name__}: {exc}",
        f"replay: {scenario.command}",
    ]
    return "\n".join(lines)
