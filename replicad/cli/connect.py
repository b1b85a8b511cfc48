"""Helpers that configure a client from the command line and environment, and run a command's coroutine."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from replicad.address import DEFAULT_ADDRESS
from replicad.cli.errors import TERMINATED, Interrupted
from replicad.cli.options import Session
from replicad.client import AsyncClient, Client, Encryption, Status
from replicad.client.settings import ADDRESS_VARIABLE, CA_VARIABLE, CERTIFICATE_VARIABLE, checked_address, make_settings
from replicad.errors import ConfigError, Unavailable
from replicad.files import DEFAULT_CONFIG
from replicad.net.dial import resolve_with_timeout
from replicad.security import fernet_keys

if TYPE_CHECKING:  # slow to import, and needed only by commands that read a config
    from replicad.config.model import Config, NodeEntry

DEFAULT_TIMEOUT_S = 10.0  # long enough to ride out a node restart
DEFAULT_TIMEOUT = f"{DEFAULT_TIMEOUT_S:g}s"

_Result = TypeVar("_Result")


def node_addresses(session: Session) -> tuple[str, ...]:
    """Return the addresses from --address, the environment or the local config. Raises click.UsageError."""
    use_local_config(session)
    if session.addresses:
        source = "--address"
        addresses = ",".join(session.addresses)
    else:
        source = ADDRESS_VARIABLE
        addresses = os.environ.get(ADDRESS_VARIABLE) or DEFAULT_ADDRESS
    try:
        # Validate the addresses separately first, so that an error can name their source.
        make_settings(addresses, token="", timeout_s=DEFAULT_TIMEOUT_S, write_concern=None, env={})
    except ValueError as exc:
        raise click.UsageError(f"{source}: {exc}") from exc
    try:
        # Then validate them together with the token and TLS options, as the client will.
        settings = make_settings(
            addresses,
            token=None,
            timeout_s=DEFAULT_TIMEOUT_S,
            write_concern=None,
            ca=session.ca,
            certificate=session.certificate,
            key=session.key,
        )
    except ValueError as exc:
        raise click.UsageError(str(exc)) from exc
    return settings.addresses


def address_for(session: Session, node: NodeEntry) -> str:
    """Return the node's address, or its mutual TLS address if the caller uses a client certificate."""
    by_certificate = session.certificate or os.environ.get(CERTIFICATE_VARIABLE)
    return node.mutual_address if by_certificate and node.mutual_address else node.address


def fill_from_config(session: Session, config: Config) -> None:
    """Use the addresses and CA from a node config, unless they are set on the command line or in the environment."""
    if not session.addresses and not os.environ.get(ADDRESS_VARIABLE):
        nodes = sorted(config.nodes, key=lambda node: node.name != config.node)  # local node first
        session.addresses = [address_for(session, node) for node in nodes]
    if session.ca is None and not os.environ.get(CA_VARIABLE) and config.tls is not None:
        session.ca = config.tls.ca


def use_local_config(session: Session) -> Config | None:
    """Fill in missing connection settings from the local node's config and return that config.

    Return None if no settings are missing or there is no valid local config. The config is also ignored if the user
    specified an address that it does not list, because that address may belong to a different cluster.
    """
    addresses = ",".join(session.addresses) or os.environ.get(ADDRESS_VARIABLE, "")
    has_ca = session.ca is not None or bool(os.environ.get(CA_VARIABLE))
    if addresses and has_ca:
        return None
    if not os.access(DEFAULT_CONFIG, os.R_OK):
        return None
    from replicad.config.file import OVERRIDES, load_as_unit  # noqa: PLC0415 - slow to import

    try:
        config = load_as_unit(Path(DEFAULT_CONFIG), "replicad", unused=OVERRIDES)
    except ConfigError:  # for example, the unedited sample config from the package
        return None
    configured = {address_for(session, node) for node in config.nodes}
    if addresses and not configured.issuperset(addresses.split(",")):
        return None  # this may be a different cluster with a different CA
    fill_from_config(session, config)
    return config


def find_encryption(key_file: Path | None) -> Encryption | None:
    """Load the encryption keys from ``key_file`` or the environment.

    Return None if no keys are configured. Raises KeyFileError.
    """
    keys = fernet_keys.from_file(key_file) if key_file is not None else fernet_keys.from_environment()
    return Encryption(keys) if keys else None


def make_client(session: Session, *, timeout_s: float, encryption: Encryption | None = None) -> AsyncClient:
    """Create a client for the addresses from :func:`node_addresses`, using AUTH_TOKEN. Raises click.UsageError."""
    return AsyncClient(
        node_addresses(session),
        stream=session.stream or False,
        timeout_s=timeout_s,
        ca=session.ca,
        certificate=session.certificate,
        key=session.key,
        encryption=encryption,
    )


def make_sync_client(session: Session, *, timeout_s: float) -> Client:
    """Like :func:`make_client`, but for blocking code that reads all streams."""
    addresses = node_addresses(session)  # first, because it may also set the CA
    return Client(
        addresses, stream=False, timeout_s=timeout_s, ca=session.ca, certificate=session.certificate, key=session.key
    )


def status_by(client: AsyncClient) -> Callable[[str], Coroutine[Any, Any, Status]]:
    """Return a function that fetches a node's status by address.

    The hostname is resolved first, so that slow DNS does not count against the node's timeout.
    """

    async def fetch(address: str) -> Status:
        try:
            await resolve_with_timeout(checked_address(address))
        except ConnectionError as exc:
            raise Unavailable(str(exc)) from exc
        return await client.status(address)

    return fetch


def run(work: Coroutine[Any, Any, _Result]) -> _Result:
    """Run a command's coroutine. Ctrl-C cancels it and raises Interrupted."""
    try:
        return asyncio.run(work)
    except KeyboardInterrupt:
        raise Interrupted from None


def run_with_client(
    session: Session, call: Callable[[AsyncClient], Awaitable[_Result]], *, timeout_s: float
) -> _Result:
    """Run ``call`` with a temporary client and return its result. Ctrl-C raises Interrupted."""

    async def connect_and_call() -> _Result:
        async with make_client(session, timeout_s=timeout_s) as client:
            return await call(client)

    return run(connect_and_call())


def run_until_signal(work: Coroutine[Any, Any, _Result]) -> _Result:
    """Like :func:`run`, but also cancel on SIGTERM, so that the caller can clean up or report unposted messages."""

    async def until_sigterm() -> _Result:
        loop = asyncio.get_running_loop()

        def terminate(*_: object) -> None:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)  # a second SIGTERM kills us, even if output is blocked
            loop.call_soon_threadsafe(stop, Interrupted(TERMINATED))

        with stoppable() as stop:
            previous_handler = signal.signal(signal.SIGTERM, terminate)
            try:
                return await work
            finally:
                signal.signal(signal.SIGTERM, previous_handler)

    return run(until_sigterm())


@contextmanager
def stoppable() -> Iterator[Callable[[Exception], None]]:
    """Yield a ``stop(exception)`` function that aborts the ``with`` block.

    Calling the function cancels the current task, and the block then raises ``exception``.
    """
    task = asyncio.current_task()
    reasons: list[Exception] = []

    def stop(reason: Exception) -> None:
        reasons.append(reason)
        if task is not None:
            task.cancel()

    try:
        yield stop
    except asyncio.CancelledError:
        if reasons:
            raise reasons[0] from None
        raise
