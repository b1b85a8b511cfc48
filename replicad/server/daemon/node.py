"""Wire up a node's runtime, transport and services, and start and stop them in order.

The runtime drives the node's state machine, a Worker or a Master. It calls back into this module for tasks outside the
core's scope: creating the next state machine after a role change, and handling fatal errors.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Coroutine, Iterator, Sequence
from pathlib import Path
from typing import Any

from replicad.config.digests import digests_of
from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.config.tuning import Tuning
from replicad.core.effects import Follow, Reconfigured, State
from replicad.core.instances import ANOTHER_INSTANCE
from replicad.core.master import Master
from replicad.core.progress import Phase
from replicad.core.settings import READ_BYTES, CoreSettings
from replicad.core.worker import Worker
from replicad.core.write_concern import resolve
from replicad.errors import (
    CorruptionError,
    ExcludedError,
    ExitCode,
    ReplicadError,
    ServiceError,
)
from replicad.files import sync_directory
from replicad.log.batch import Batch
from replicad.log.keyring import Keyring
from replicad.log.seal import Sealer
from replicad.log.state import StoreState
from replicad.net import listening
from replicad.process.logger import get_logger, set_up_logging
from replicad.process.systemd import Notifier, Supervision
from replicad.security import signing_key
from replicad.security.keyring import keyring_of
from replicad.server.daemon.reload import Reloader
from replicad.server.daemon.services import Services
from replicad.server.daemon.startup import NodeSetup
from replicad.server.node.corruption import KnownCorruption
from replicad.server.node.fork import ForkMark
from replicad.server.node.repair import with_remedy
from replicad.server.node.runtime import Machine, RoleChange, Runtime, role_of
from replicad.server.services.context import NodeContext
from replicad.server.transport import tls
from replicad.server.transport.forwarding import Forwarder
from replicad.server.transport.gate import Gate
from replicad.server.transport.peers.dialer import Peers
from replicad.server.transport.server import Server
from replicad.storage.lock import ANOTHER_INSTANCE_NAME, ONE_INSTANCE
from replicad.storage.probe import DiskProbe
from replicad.storage.quarantine import write_quarantine
from replicad.storage.sqlite import SqliteStore
from replicad.storage.store import Store
from replicad.wire.frames import encode_batch

CHECK_S = 1.0  # interval between disk and link checks
SWITCHOVER_S = 2.0  # timeout for the switchover when a master shuts down
STRONG_TOKEN_CHARS = 32

_log = get_logger("replicad")


class Node:
    """A running node, consisting of the runtime, the transport and the services."""

    def __init__(
        self,
        setup: NodeSetup,
        machine: Machine,
        store: SqliteStore,
        notifier: Notifier,
        *,
        tuning: Tuning,
        config_file: str,
        reload_requested: asyncio.Event,
    ) -> None:
        """Set up the node. ``config_file`` is reloaded whenever ``reload_requested`` is set."""
        data_dir = Path(setup.config.data_dir)
        self._live = LiveConfig(setup.config, tuning)
        self._store = store
        #: Resolves to the error that stops the node, or to None if a signal stops it.
        self._ending: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
        self._corruption = KnownCorruption(log=_log, changed=self._update_fitness)
        self._runtime = Runtime(
            machine,
            store,
            probe_disk=DiskProbe(data_dir),
            fork=ForkMark(data_dir),
            on_corruption=self._corruption.found,
            quarantine=self._quarantine,
            next_machine=self._next_machine,
            role_changed=self._on_role_change,
            rolled_back=self._on_rollback,
            log=_log,
            state_changed=self._on_state_change,
            fatal=self._fatal,
        )
        self._runtime.set_catch_up_rate(setup.config.limits.catch_up_rate)
        self._supervision = Supervision(
            notifier,
            describe=self._status_line,
            stalled_s=self._runtime.disk.stalled_s,
            hung_write_s=tuning.hung_write_s,
        )

        self._tls = tls.NodeTls(self._live, setup.identity, log=_log) if setup.identity else None
        if self._tls is not None:
            self._tls.on_trust_withdrawn = self._on_trust_withdrawn
        self._gate = Gate(self._live, self._runtime.cpu_scheduler, tls=self._tls, logger=_log)
        self._forwarder = Forwarder(self._runtime, self._live, self._tls)
        self._peers = Peers(self._live, self._runtime, tls=self._tls, logger=_log)

        self._context = NodeContext(self._live, self._runtime, self._tls, _log)
        self._reloader = Reloader(
            config_file,
            setup.config,
            setup.signer,
            requested=reload_requested,
            apply=self._apply_config,
            supervision=self._supervision,
            log=_log,
        )
        self._services = Services(
            self._context,
            store=store,
            signer=setup.signer,
            corruption=self._corruption,
            gate=self._gate,
            forwarder=self._forwarder,
            peers=self._peers,
            reloader=self._reloader,
            space_changed=self._update_fitness,
        )

    # --- start --------------------------------------------------------------------------------------------------------

    async def run(self) -> int:
        """Start the node, run it until shutdown, and return the exit code."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._end, None)
        server = await self._open_ports()
        _report_listening(self._live.config)
        self._warn_without_tokens()
        _warn_of_short_token(self._live.config)

        # These tasks keep running during shutdown, because in-flight posts depend on the other nodes and systemd must
        # be notified if the shutdown is slow.
        lasting_tasks = [
            self._start_task(self._supervision.run()),
            self._start_task(listening.watch_file_descriptors(self._runtime.set_no_files)),
        ]
        service_tasks = [self._start_task(service.run()) for service in self._services.all]
        ready_without_master = loop.call_later(self._live.tuning.ready_s, self._supervision.ready)
        self._runtime.start()
        lasting_tasks += [self._start_task(dialer.run()) for dialer in self._peers.dialers]

        fault = await self._ending
        ready_without_master.cancel()
        await self._stop(fault, server, service_tasks)
        await _cancel(lasting_tasks)  # last, so that the runtime does not handle or log the closing of their streams
        _log.info("stopped", "", size=self._runtime.log.stored_size, commit_size=self._runtime.log.commit_size)
        if fault is None:
            return ExitCode.OK
        return fault.exit_code if isinstance(fault, ReplicadError) else ExitCode.FAILED

    async def _open_ports(self) -> Server:
        """Start serving gRPC and metrics. On failure, closes everything and raises BusyError."""
        services = self._services
        server = Server(self._live, services.methods(), gate=self._gate, forwarder=self._forwarder, tls=self._tls)
        try:
            await server.start()
            services.monitoring.open_port(services.all)
        except ReplicadError:
            await server.stop()
            await self._runtime.close()
            raise
        return server

    def _start_task(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        """Stop the node if a background task has failed, so that it does not keep running in a degraded state."""
        if not task.cancelled() and (exc := task.exception()) is not None:
            self._fatal(exc)

    def _warn_without_tokens(self) -> None:
        """Log a warning if no tokens are configured.

        In that case, the node accepts every client if TLS is disabled and rejects every client if TLS is enabled.
        """
        if not self._gate.access.principals.is_open:
            return
        if self._tls is None:
            text = (
                "allow_anonymous is set, so any program on this machine can post, read and replicate; to prevent "
                "this, set tokens_file or AUTH_TOKEN"
            )
            _log.warning("authentication_disabled", text)
        else:
            text = (
                "neither tokens_file nor AUTH_TOKEN is set, so all clients are rejected, even with a certificate; "
                "set one of them"
            )
            _log.warning("no_client_credentials", text)

    # --- running ------------------------------------------------------------------------------------------------------

    async def _apply_config(self, config: Config, signer: signing_key.Signer) -> None:
        """Apply a reloaded config and signing key. Raises ConfigError, in which case nothing has changed."""
        if self._tls is not None:
            await asyncio.to_thread(self._tls.check_revocations, config)
        had_tokens = not self._gate.access.principals.is_open
        set_up_logging(config.log.level, config.log.format, burst=self._live.tuning.log_burst)
        self._services.keys.use(signer)
        self._runtime.set_catch_up_rate(config.limits.catch_up_rate)
        self._store.set_reserve(config.limits.disk_reserve)
        self._live.replace(config)
        if had_tokens:
            self._warn_without_tokens()
        self._runtime.feed(Reconfigured(self._settings(), self._keyring(), self._sealer()))
        if self._tls is not None:
            await self._tls.reload()  # last, because it waits for the disk

    def _on_trust_withdrawn(self, reason: str) -> None:
        """Close the connections whose certificates are no longer trusted after a CA is removed or a key revoked.

        Peer connections are reestablished one at a time so that posts are not interrupted.
        """
        if self._tls is not None:
            self._gate.open_streams.end_untrusted(self._tls.trusts)
        self._peers.redial(f"{reason}; reconnecting to verify the certificate")

    def _next_machine(self, effect: RoleChange, state: StoreState) -> Machine:
        """Create the state machine for the role that ``effect`` requests."""
        keyring = self._keyring()
        if isinstance(effect, Follow):
            return Worker(self._settings(), state, keyring=keyring, follow=effect)
        self._services.audit.recorder.campaign_started(self._runtime.machine, effect)
        return Master(self._settings(), state, effect, sealer=self._sealer(), keyring=keyring)

    def _keyring(self) -> Keyring:
        return keyring_of(self._live.config, lambda: self._store.order_book)

    def _settings(self) -> CoreSettings:
        """Build the core settings from the current config, preserving this process's start ID and start time."""
        former = self._runtime.machine.settings
        return machine_settings(
            self._live.config, self._live.tuning, start_id=former.start_id, started_at=former.started_at
        )

    def _sealer(self) -> Sealer:
        """Return the sealer that a master uses to build and sign batches."""
        config = self._live.config
        return Sealer(config.cluster, config.node, self._services.keys.signer.sign, os.urandom)

    def _on_role_change(self) -> None:
        """Reconnect to peers without waiting for the backoff, because a campaign needs prompt responses."""
        self._peers.reconnect_all()

    def _on_rollback(self) -> None:
        self._services.audit.recorder.rolled_back()

    def _on_state_change(self, state: State, _detail: str) -> None:
        """Notify the audit recorder, and signal readiness to systemd once the node is leading or following."""
        self._services.audit.recorder.state_changed(self._runtime.machine)
        if state in (State.OPEN, State.FOLLOWING) and not self._ending.done():
            self._supervision.ready()
        elif state is State.WAITING:  # there is no master, and an election needs the other nodes
            self._peers.reconnect_all()

    def _update_fitness(self) -> None:
        """Tell the state machine whether this node is eligible to become master and, if not, why."""
        if self._ending.done():
            self._runtime.set_unfit("it is stopping")
        else:
            self._runtime.set_unfit(self._corruption.text or self._runtime.no_space)

    def _quarantine(self, size: int, reason: str) -> None:
        """Save a signed copy of the records from offset ``size`` onward before truncation. Blocks on disk I/O."""
        config = self._live.config
        write_quarantine(
            Path(config.data_dir),
            _batches_from(self._store, size),
            cluster=config.cluster,
            node=config.node,
            reason=reason,
            encode=encode_batch,
            signer=self._services.keys.signer,
            time_ms=time.time_ns() // 1_000_000,
        )

    def _status_line(self) -> str:
        """Return the line that `systemctl status` shows."""
        machine = self._runtime.machine
        parts = [_summary_of(machine), machine.detail]
        for problem in self._services.status.all_problems():
            parts += [problem.text, problem.private_text]
        return "; ".join(part for part in parts if part)

    # --- stop ---------------------------------------------------------------------------------------------------------

    def _end(self, fault: BaseException | None) -> None:
        """Trigger shutdown. Only the first cause is recorded.

        This wakes :meth:`run`, which then calls :meth:`_stop`. ``fault`` is None if a signal caused the shutdown.
        """
        if not self._ending.done():
            self._ending.set_result(fault)

    def _fatal(self, fault: BaseException) -> None:
        """Report a fatal error and trigger shutdown."""
        if isinstance(fault, CorruptionError):
            fault = with_remedy(fault)
        if isinstance(fault, ExcludedError):  # the other nodes reject this node
            event = fault.event
            text = f"{fault}; shutting down"
        else:
            event = "fatal"
            text = f"{type(fault).__name__}: {fault}; shutting down"
        if event == ANOTHER_INSTANCE:
            text += f"; {ONE_INSTANCE}"
            _prevent_next_start(Path(self._live.config.data_dir))
        bug = None if isinstance(fault, ReplicadError) else fault  # log a traceback only for bugs
        _log.error(event, text, exc=bug)
        self._supervision.failed(f"failed: {text}")
        self._end(fault)

    async def _stop(
        self, fault: BaseException | None, server: Server, service_tasks: Sequence[asyncio.Task[None]]
    ) -> None:
        """Hand over the master role, reject new posts, drain in-flight ones, and close the ports and the store."""
        self._supervision.stopping()
        self._context.is_stopping = True
        if fault is None:
            _log.info("stopping", "draining in-flight requests")
            deadline = time.monotonic() + self._live.tuning.stop_s
            self._update_fitness()
            if not await self._hand_over():  # exit quickly, because no election starts until our heartbeats stop
                deadline = time.monotonic() + self._live.config.timeouts.heartbeat_s
        else:
            _log.info("stopping", "after an error")
            deadline = time.monotonic()

        await self._services.audit.flush(deadline - time.monotonic())  # while records can still be appended
        self._context.is_draining = True
        self._forwarder.is_stopping = True
        await self._runtime.drain(deadline - time.monotonic())
        # The services are canceled only now so that they can save audit events and apply reloads while draining.
        await asyncio.gather(server.stop(), _cancel(service_tasks))
        for service in self._services.all:
            await service.close()
        await self._runtime.close()
        self._services.monitoring.close_port()

    async def _hand_over(self) -> bool:
        """Hand over the master role before shutdown, if this node is the master and a successor is available.

        Returns False only if a switchover was attempted and failed.
        """
        machine = self._runtime.machine
        successor = machine.successor if isinstance(machine, Master) else ""
        if not successor:
            return True
        _log.info("automatic_switchover", f"switching over to {successor} before shutting down", peer=successor)
        try:
            await asyncio.wait_for(self._runtime.switchover(successor, SWITCHOVER_S), SWITCHOVER_S)
        except (ServiceError, TimeoutError):
            return False
        return True


def machine_settings(config: Config, tuning: Tuning, *, start_id: int, started_at: float) -> CoreSettings:
    """Extract the core's settings from the config."""
    timeouts = config.timeouts
    return CoreSettings(
        cluster=config.cluster,
        node=config.node,
        workers=tuple(node.name for node in config.nodes if node.name != config.node),
        non_voters=frozenset(node.name for node in config.nodes if not node.voter),
        min_nodes=resolve(config.min_nodes, voters=config.voters),
        default_nodes=resolve(config.write_concern.default, voters=config.voters),
        window_bytes=config.limits.window_bytes,
        heartbeat_s=timeouts.heartbeat_s,
        suspect_s=timeouts.suspect_s,
        unhealthy_s=timeouts.unhealthy_s,
        failover_s=timeouts.failover_s,
        priorities={node.name: node.priority for node in config.nodes},
        start_id=start_id,
        started_at=started_at,
        automatic_failover=config.failover == "automatic",
        check_s=CHECK_S,
        clock_jump_s=tuning.clock_jump_s,
        digests=digests_of(config),
    )


async def _cancel(tasks: Sequence[asyncio.Task[None]]) -> None:
    """Cancel the tasks and wait for them to finish."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def _report_listening(config: Config) -> None:
    text = f"on {config.listen}"
    if config.tls:
        text += f" with TLS and on {config.tls.mutual_listen} with mutual TLS"
    else:
        text += ", without TLS, on loopback only"
    if config.auth_token:
        text += ", with a shared token"
    if config.metrics:
        text += f"; metrics on {config.metrics.listen}"
    _log.info("listening", text, address=config.listen)


def _warn_of_short_token(config: Config) -> None:
    if 0 < len(config.auth_token) < STRONG_TOKEN_CHARS:
        _log.warning(
            "short_token",
            f"AUTH_TOKEN has fewer than {STRONG_TOKEN_CHARS} characters and could be guessed; generate a new one with "
            "`openssl rand -hex 32`, set it for all nodes and clients, and restart the nodes",
        )


def _summary_of(machine: Machine) -> str:
    """Summarize the node's role, state and log sizes. On a master, also include the replication progress."""
    log = machine.log
    sizes = f"epoch {machine.epoch}, size {log.stored_size}, committed {log.commit_size}"
    summary = f"{role_of(machine)} {machine.state.value}, {sizes}"
    if isinstance(machine, Master):
        workers = machine.workers.values()
        replicating = [worker for worker in workers if worker.phase is Phase.REPLICATING]
        in_sync = [worker for worker in replicating if worker.acked_size >= log.commit_size]
        lag = max((worker.lag_records(log.stored_size) or 0 for worker in workers), default=0)
        summary += f", {len(in_sync)} of {len(workers)} workers in sync, lag {lag}"
    return summary


def _prevent_next_start(data_dir: Path) -> None:
    """Write a marker file that prevents this node from restarting after it was found to be a duplicate instance.

    ``check_one_instance`` in storage/lock.py checks for the marker, and ``replicad-cli reset --follow`` removes it.
    """
    with contextlib.suppress(OSError):  # without the marker, its peers will stop it again after a restart
        (data_dir / ANOTHER_INSTANCE_NAME).touch()
        sync_directory(data_dir)


def _batches_from(store: Store, offset: int) -> Iterator[Batch]:
    while batches := store.read(offset, max_bytes=READ_BYTES):
        yield from batches
        offset = batches[-1].end
