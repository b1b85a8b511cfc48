"""Status and Outcome: what a node reports about itself, the other nodes, and a single id."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from replicad import __version__
from replicad.config.live import LiveConfig
from replicad.config.principals import Role
from replicad.core.master import Master
from replicad.core.progress import Lag
from replicad.core.worker import Worker
from replicad.errors import BadRequest, DamagedError, NotFound, ServiceError, Unavailable
from replicad.log.parsing import parse_request
from replicad.log.record import MAX_ID_BYTES, Leaf, parse_leaf
from replicad.log.source_ids import STORED_AS, has_key, id_range, stored_as_text
from replicad.node.reads import read_contents
from replicad.node.runtime import Runtime, origin_at, role_of
from replicad.security.keyring import keys_of, public_lines
from replicad.services.health import why_no_posts
from replicad.services.reading import READ_WAIT_S, confirm_master
from replicad.transport.access import Access
from replicad.transport.addresses import address_for_caller, address_of
from replicad.v1.log_pb2 import Consumer, OutcomeResponse
from replicad.wire.v1 import log_pb2 as pb

_KEY_RECORDS = 32  # that are looked at for an error's text; each can cost the read of a batch
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class NodeState(NamedTuple):
    """The node's state outside the runtime. Times are milliseconds since 1970; 0 if there is none."""

    key_id: str  # of the key that signs new records
    damage: str = ""
    scrubbed_ms: int = 0  # end of the last complete scrub
    missing_keys: str = ""  # public keys that the config lacks to verify the log
    certificate_expires_ms: int = 0
    indexed: int = 0  # records in the search index
    consumers: Sequence[Consumer] = ()  # only on the master
    keep_ms: int = 0  # this and the rest: RetentionState
    wait_for: Sequence[str] = ()
    expired_size: int = 0
    overdue: int = 0
    retention_waits: str = ""
    wait_for_unset: bool = False


class StatusMethods:
    """Handles Status and Outcome."""

    def __init__(self, runtime: Runtime, live: LiveConfig, node_state: Callable[[], NodeState], access: Access) -> None:
        self._runtime, self._live, self._node_state = runtime, live, node_state
        self._access = access
        self._started = time.monotonic()

    async def status(self, request: bytes, author: str) -> bytes:
        """Handle Status."""
        del author
        parse_request(pb.StatusRequest, request)
        return (await self.report()).SerializeToString()

    async def report(self) -> pb.StatusResponse:
        """Return the state of this node. Nothing is read from the disk: a node must be able to report that it hangs."""
        commit_size = await self._runtime.visible_size("committed")
        runtime, config, machine = self._runtime, self._live.config, self._runtime.machine
        log = machine.log
        master, heard_ms = config.node, None
        if isinstance(machine, Worker):
            now = asyncio.get_running_loop().time()
            master = machine.known_master(now)
            heard_ms = max(0, int((now - machine.last_heard) * 1000)) if machine.last_heard else None
        response = pb.StatusResponse(
            cluster=config.cluster,
            node=config.node,
            version=__version__,
            role=role_of(machine),
            state=machine.state.value,
            epoch=machine.epoch,
            size=log.stored_size,
            commit_size=commit_size,
            root=log.stored_root,
            master=master,
            master_address=address_of(config, master),
            uptime_ms=int((time.monotonic() - self._started) * 1000),
            rss_bytes=rss_bytes(),
            nodes=self._nodes(machine, master),
            commit_quorum=machine.settings.commit_quorum,
            detail=machine.detail,
            quarantined=runtime.quarantined,
            failover="automatic" if machine.settings.elects else "manual",
            changes=runtime.master_changes,
            heard_ms=heard_ms,
            log_id=f"{log.membership.log_id:016x}",
            time_ms=int(time.time() * 1000),
            problems=[pb.Problem(**problem._asdict()) for problem in runtime.problems],
            origin=origin_at(machine),
            begin=runtime.store.begin,
            id_key_fingerprint=config.id_key_fingerprint,
            public_keys=public_lines(config),
            **self._node_state()._asdict(),
        )
        if isinstance(machine, Master):
            response.spare, response.successor = machine.spare, machine.switchover_target
            response.obstacle, response.refusal = machine.obstacle or "", why_no_posts(runtime)
            response.not_upgraded.extend(machine.not_upgraded)
        return response

    def _nodes(self, machine: Master | Worker, master: str) -> list[pb.NodeStatus]:
        config, monitor = self._live.config, self._runtime.monitor
        linked = monitor.observed.reached_by(config.node, self._runtime.links)
        nodes = []
        for node in config.nodes:
            keys = [pb.NodeKey(key_id=key.key_id, until=key.until) for key in keys_of(node)]
            address = address_for_caller(node)
            seen = pb.NodeStatus(name=node.name, address=address, role="worker", health="unknown", keys=keys)
            seen.no_vote, seen.priority = not node.voter, node.priority
            seen.link_down = node.name != config.node and node.name not in linked
            seen.calls = monitor.is_called_by(node.name)
            if node.name == config.node:
                seen.role, seen.health, seen.size = role_of(machine), "self", machine.log.stored_size
                seen.partial, seen.ready = machine.log.membership.partial, isinstance(machine, Master)
            elif isinstance(machine, Master):
                worker = machine.workers[node.name]
                seen.health, seen.size = worker.shown_health.value, worker.acked_size
                seen.detail = worker.fault or worker.detail
                if not seen.detail and worker.lag is not Lag.IN_TIME:
                    seen.detail = f"it is {machine.lag_s(worker):.0f} s behind"
                seen.lag = max(0, machine.log.stored_size - worker.acked_size)
                seen.partial, seen.ready = worker.partial, worker.is_ready
            elif node.name == master:
                seen.role = "master"
            nodes.append(seen)
        return nodes

    async def find(self, message_id: str, principal: str) -> OutcomeResponse:
        """Return where the message is in the log. Raises ServiceError.

        Only a master that a majority has confirmed answers NOT_FOUND: it has every acknowledged
        record. An id that is missing on another node may still be in the log. The error names the records of a
        source that have the id as their key.
        """
        try:
            return await self._find_exactly(message_id, principal)
        except (NotFound, BadRequest) as error:  # a key need not be a valid id
            if record_ids := await self._ids_with_key(message_id, principal):
                raise NotFound(stored_as_text(message_id, record_ids)) from error
            raise

    async def _find_exactly(self, message_id: str, principal: str) -> OutcomeResponse:
        if not (1 <= len(message_id) <= MAX_ID_BYTES and message_id.isascii() and message_id.isprintable()):
            raise BadRequest(f"invalid id: an id has 1 to {MAX_ID_BYTES} characters of printable ASCII")
        runtime, machine = self._runtime, self._runtime.machine
        runtime.check_readable("committed")
        offset = await self._offset(message_id, principal)
        if offset is None:
            await confirm_master(runtime, self._live.config, f"outcome of id {message_id!r}", READ_WAIT_S)
            machine = runtime.machine
            offset = await self._offset(message_id, principal)  # this node may be a master with a longer log by now
        if offset is None:
            kept = f" from offset {begin} on; older records were dropped" if (begin := runtime.store.begin) else ""
            raise NotFound(f"id {message_id!r} is not in the log{kept}", offset=begin or None)
        # Before the leaf is read: until then the record may be replaced.
        committed = await runtime.visible_size("committed") > offset
        leaf = await self._leaf(message_id, offset, principal)
        nodes = machine.nodes_with(offset + 1) if isinstance(machine, Master) else 1
        response = OutcomeResponse(offset=offset, epoch=leaf.epoch, committed=committed, nodes=nodes)
        response.time.FromMilliseconds(leaf.time_ms)
        return response

    async def _ids_with_key(self, key: str, principal: str) -> list[str]:
        """Return some ids of the records that sources have sent with this key, the oldest first. Raises NotFound."""
        runtime = self._runtime
        offsets = await runtime.read(lambda: runtime.store.ids_between(*id_range(key), limit=_KEY_RECORDS), principal)
        record_ids = []
        for record_id in sorted(offsets, key=offsets.__getitem__):
            if not has_key(record_id, key=key):
                continue
            if not self._access.caller_has(Role.READER):
                try:
                    leaf = await self._leaf(record_id, offsets[record_id], principal)
                except ServiceError:  # its text may be about another author's record
                    continue
                if leaf.author != principal:
                    continue
            record_ids.append(record_id)
        if not record_ids and len(offsets) == _KEY_RECORDS:
            raise NotFound(f"no record has exactly this id, and {STORED_AS} too many records to look for yours")
        return record_ids

    async def _offset(self, message_id: str, principal: str) -> int | None:
        """Return the offset of the id on this node's disk, or None. Waits for a record that is being written."""
        runtime, machine = self._runtime, self._runtime.machine
        offset = machine.posts.ids.get(message_id) if isinstance(machine, Master) else None
        if offset is not None and not await runtime.wait_for_size("local", offset + 1, READ_WAIT_S):
            raise Unavailable(f"offset {offset} is not on this node's disk after {READ_WAIT_S:g} s; try again")
        found = await runtime.read(lambda: runtime.store.find_ids([message_id]), principal)
        return found.get(message_id)

    async def _leaf(self, message_id: str, offset: int, principal: str) -> Leaf:
        """Return the leaf of the record with that id.

        Raises Unavailable if it cannot be read, or if this node has truncated it for a new master since, and perhaps
        stored another.
        """
        runtime = self._runtime
        try:
            found = await runtime.disk.read(lambda: read_contents(runtime.store, [offset]), principal)
        except DamagedError as exc:
            if offset < runtime.machine.log.stored_size:
                raise runtime.damaged(exc) from exc
        else:
            leaf = parse_leaf(found[offset].leaf)
            if leaf.id == message_id:
                return leaf
        text = f"{self._live.config.node} has truncated uncommitted records since, including {message_id!r}"
        raise Unavailable(f"{text}; ask the master")


def rss_bytes() -> int:
    """Return this process's resident memory: proc_pid_statm(5). 0 if no file descriptor is free to read it."""
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * _PAGE_BYTES
    except OSError:
        return 0
