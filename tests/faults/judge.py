"""Check that ``replicad-cli status`` matches the cluster's actual behavior.

1. If no post has reached a majority for PATIENCE_S, the verdict must report the outage.
2. If the status has reported for PATIENCE_S that the cluster can tolerate a failure, then posts must resume within
   PATIENCE_S after any voter is killed.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass, field

from replicad.admin.status import Condition, Verdict, failover_text, rows_of, survey, verdict_of
from replicad.client import AsyncClient
from replicad.errors import ServiceError
from tests.faults.cluster import FaultCluster
from tests.faults.history import Violation
from tests.faults.workload import Workload

PATIENCE_S = 10.0
SURVEY_S = 2.0  # the default timeout of `replicad-cli status`
PAUSE_S = 0.5  # polling interval
_SILENT = Verdict(Condition.CRITICAL, "no_answer", "No node answers", "")


@dataclass(slots=True)
class Tally:
    """How often each check was triggered."""

    outages: Counter[str] = field(default_factory=Counter)  # outages of at least PATIENCE_S, by verdict reason
    kills: int = 0


class Judge:
    """Polls the cluster status. ``reasons`` collects the verdict reasons seen during the current fault."""

    def __init__(self, cluster: FaultCluster, workload: Workload, tally: Tally) -> None:
        self._cluster, self._workload, self._history, self._tally = cluster, workload, workload.history, tally
        self._loop = asyncio.get_running_loop()
        self._spare_since = float("inf")
        self._judged = 0  # number of posts acknowledged before the last outage
        self.verdict, self.failover = _SILENT, ""
        self.reasons: set[str] = set()

    async def run(self) -> None:
        """Poll and check the status until canceled. Raises Violation."""
        async with self._cluster.client(timeout_s=SURVEY_S) as client:
            while True:
                began = self._loop.time()
                await self._survey(client)
                acknowledged_at = self._history.acknowledged_at
                if acknowledged_at and acknowledged_at[-1] <= began - PATIENCE_S:
                    await self._judge_outage(client)
                await asyncio.sleep(PAUSE_S)

    async def _survey(self, client: AsyncClient) -> None:
        try:
            rows = rows_of(await survey(client.status, [self._cluster.nodes[n].address for n in self._cluster.names]))
            self.verdict, self.failover = verdict_of(rows), failover_text(rows)
        except ServiceError:
            self.verdict, self.failover = _SILENT, ""
        self.reasons.add(self.verdict.reason)
        has_spare = self.failover.startswith("automatic") and self.failover.endswith("may fail")
        self._spare_since = min(self._spare_since, self._loop.time()) if has_spare else float("inf")

    async def _judge_outage(self, client: AsyncClient) -> None:
        verdict = self.verdict
        if self._judged != len(self._history.safe):
            self._judged = len(self._history.safe)
            self._tally.outages[verdict.reason or "ok"] += 1
        if not verdict.accepts_posts:
            return
        async with self._cluster.client(timeout_s=PATIENCE_S / 2) as new:  # the outage may have just ended
            if await self._workload.post(new, "majority"):
                return
        await self._survey(client)
        if verdict.condition is Condition.OK or self.verdict.accepts_posts:
            raise Violation(
                f"no post has reached a majority for {PATIENCE_S:g} s, and the verdict is: {verdict.summary}"
            )

    def fault_begins(self) -> None:
        self._spare_since, self.reasons = float("inf"), set()

    @property
    def promises_a_spare(self) -> bool:
        """Whether the status has claimed fault tolerance for PATIENCE_S, with no new fault in that time."""
        return self._loop.time() >= self._spare_since + PATIENCE_S

    async def kill_spare(self, name: str) -> None:
        """Kill a voter, check that posts still succeed, and restart it. Raises Violation."""
        self._tally.kills += 1
        said, self._spare_since = self.failover, float("inf")
        await asyncio.to_thread(self._cluster.kill, name)
        async with self._cluster.client(timeout_s=PATIENCE_S) as client:
            if not await self._workload.post(client, "majority"):
                raise Violation(f"failover was '{said}', and posts stop for {PATIENCE_S:g} s without {name}")
        self._cluster.start(name)
