"""Start, reload and stop the gateway.

The *id key* is a secret that all gateways share. They hash each event with it to make the event's id, so a retry gets
the same id, but an outsider cannot use that id to test guesses of the content.
"""

from __future__ import annotations

import asyncio
import gc
import signal
import ssl
import time
from pathlib import Path

from replicad.address import join_address
from replicad.config.units import DAY_S
from replicad.errors import OperatorError
from replicad.gateway.api import Api
from replicad.gateway.cluster import ClusterClient
from replicad.gateway.connections import Listener
from replicad.gateway.metrics import GatewayMeter
from replicad.gateway.settings import Settings
from replicad.gateway.tuning import GatewayTuning
from replicad.net.listening import listening_socket, raise_file_limit
from replicad.process.hangup import EarlySighup
from replicad.process.logger import get_logger
from replicad.process.systemd import Notifier
from replicad.security import certificates

# The gateway warns of its certificate's expiry as early and as often as a node does by default.
WARN_BEFORE_S = 7 * DAY_S
WARN_EVERY_S = 6 * 3600.0

_log = get_logger("replicad.gateway")


async def serve(settings: Settings, hangup: EarlySighup, tuning: GatewayTuning) -> None:
    """Serve until SIGTERM or SIGINT. Raises OperatorError if a file or the listen address cannot be used."""
    loop = asyncio.get_running_loop()
    notifier = Notifier()
    stop = asyncio.Event()
    raise_file_limit()
    cluster = ClusterClient(settings.addresses, tuning, ca_file=settings.ca)
    api = Api(cluster, settings, tuning)
    listener = Listener(api.handle, tuning, tls=_server_tls(settings, api.meter), proxies=settings.trusted_proxies)
    url = f"{'https' if listener.tls else 'http'}://{join_address(*settings.listen)}"
    status = f"listening on {url}"

    def reload() -> None:
        notifier.reloading()
        try:
            if settings.ca:  # only to report an error: the connections read a valid bundle as soon as it changes
                certificates.load_client(settings.ca, "", "", now_s=time.time())
            api.id_key.reload()
            listener.tls = _server_tls(settings, api.meter)
        except OperatorError as exc:
            _log.error("reload_refused", f"the gateway keeps its certificate, key and CA bundle: {exc}")
            notifier.status(f"{status}; reload refused: {exc}")
        else:
            _log.info("reloaded", "the gateway has read its certificate, keys and CA bundle again")
            notifier.status(status)
        _warn_of_expiry(settings, api.meter)
        notifier.ready()

    def warn_regularly() -> None:
        _warn_of_expiry(settings, api.meter)
        loop.call_later(WARN_EVERY_S, warn_regularly)

    loop.add_signal_handler(signal.SIGTERM, stop.set)
    loop.add_signal_handler(signal.SIGINT, stop.set)
    loop.add_signal_handler(signal.SIGHUP, reload)
    _make_collections_rare()
    server = listening_socket(*settings.listen, key="--listen")
    async with asyncio.TaskGroup() as tasks:
        connecting = tasks.create_task(cluster.run())
        accepting = tasks.create_task(listener.run(server))
        _log.info("listening", f"the gateway listens on {url}", address=url)
        _warn_without_id_key(settings)
        notifier.status(status)
        notifier.ready()
        warn_regularly()
        if hangup.received:  # a SIGHUP came during the start
            reload()
        await stop.wait()
        _log.info("stopping", "the gateway is stopping")
        notifier.stopping()
        accepting.cancel()
        api.stopping = True
        await listener.close(tuning.stop_s)
        connecting.cancel()


def _make_collections_rare() -> None:
    """Tune the garbage collector. The objects of open requests alone would start it every few requests."""
    gc.freeze()  # it skips the objects of the start from now on
    # A collection starts after this many new objects; the default of Python 3.11 is 700.
    gc.set_threshold(20_000)


def _warn_without_id_key(settings: Settings) -> None:
    if not settings.id_key:
        _log.warning(
            "no_id_key",
            "the gateway has no --id-key, so the id of an event from a source lets anybody test guesses of its"
            ' content; see "The id key" in docs/operate/gateway.md',
        )


def _warn_of_expiry(settings: Settings, meter: GatewayMeter) -> None:
    expires_s = meter.certificate_expires_s
    if expires_s and expires_s - time.time() < WARN_BEFORE_S:
        text = f"{settings.tls_cert} is valid only until {certificates.day(expires_s)}"
        _log.warning("certificate_expiry", f"{text}; renew it, replace the file, and reload the gateway")


def _server_tls(settings: Settings, meter: GatewayMeter) -> ssl.SSLContext | None:
    """Return the context for HTTPS, and give ``meter`` the expiry of its certificate. Raises OperatorError."""
    if not settings.tls_cert:
        return None
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)  # TLS 1.2 or later
    try:
        context.load_cert_chain(settings.tls_cert, settings.tls_key, password="")  # never ask on the terminal
        pem = Path(settings.tls_cert).read_bytes()
    except OSError as exc:
        raise OperatorError(
            f"cannot use {settings.tls_cert} and {settings.tls_key}: {exc.strerror}; give --tls-cert and --tls-key a"
            " certificate and its unencrypted key, as PEM files that the gateway can read"
        ) from exc
    try:
        meter.certificate_expires_s = certificates.not_after_s(certificates.parse_certificates(pem)[0])
    except (ValueError, IndexError):  # OpenSSL accepts more forms than our parser; only the expiry is unknown then
        meter.certificate_expires_s = None
    return context
