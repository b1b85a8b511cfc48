"""Start, reload and stop the gateway."""

from __future__ import annotations

import asyncio
import gc
import signal
import ssl
import time
from pathlib import Path

from replicad.address import join_address
from replicad.errors import HOW_TO_RENEW, OperatorError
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
from replicad.text.units import DAY_S

# Certificate expiry warnings follow the same schedule as a node's defaults.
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
            if settings.ca:  # validation only: connections pick up a valid bundle as soon as it changes
                certificates.load_client(settings.ca, "", "", now_s=time.time())
            api.id_key.reload()
            listener.tls = _server_tls(settings, api.meter)
        except OperatorError as exc:
            _log.error("reload_refused", f"reload failed; keeping the current TLS certificate and key: {exc}")
            notifier.status(f"{status}; reload rejected: {exc}")
        else:
            _log.info("reloaded", "reloaded the certificate, keys and CA bundle")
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
        _log.info("listening", f"the gateway is listening on {url}", address=url)
        _warn_without_id_key(settings)
        notifier.status(status)
        notifier.ready()
        warn_regularly()
        if hangup.received:  # SIGHUP arrived during startup
            reload()
        await stop.wait()
        _log.info("stopping", "the gateway is stopping")
        notifier.stopping()
        accepting.cancel()
        api.stopping = True
        await listener.close(tuning.stop_s)
        connecting.cancel()


def _make_collections_rare() -> None:
    """Make garbage collection less frequent. With the default settings, it would run every few requests."""
    gc.freeze()  # exclude objects allocated during startup from future collections
    # Number of new objects that triggers a collection. The default in Python 3.11 is 700.
    gc.set_threshold(20_000)


def _warn_without_id_key(settings: Settings) -> None:
    if not settings.id_key:
        _log.warning(
            "no_id_key",
            "--id-key is not set, so anyone who sees the ID of an ingested event can test guesses about its"
            ' content; see "The ID key" in docs/operate/gateway.md',
        )


def _warn_of_expiry(settings: Settings, meter: GatewayMeter) -> None:
    expires_s = meter.certificate_expires_s
    if expires_s and expires_s - time.time() < WARN_BEFORE_S:
        text = f"{settings.tls_cert} is valid only until {certificates.day(expires_s)}"
        _log.warning("certificate_expiry", f"{text}; renew it {HOW_TO_RENEW}, then reload the gateway")


def _server_tls(settings: Settings, meter: GatewayMeter) -> ssl.SSLContext | None:
    """Create the HTTPS context and record the certificate's expiry time in ``meter``. Raises OperatorError."""
    if not settings.tls_cert:
        return None
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)  # TLS 1.2 or later
    try:
        context.load_cert_chain(settings.tls_cert, settings.tls_key, password="")  # never prompt for a password
        pem = Path(settings.tls_cert).read_bytes()
    except OSError as exc:
        raise OperatorError(
            f"cannot use {settings.tls_cert} and {settings.tls_key}: {exc.strerror}; --tls-cert and --tls-key must be"
            " readable PEM files containing a certificate and its unencrypted key"
        ) from exc
    try:
        meter.certificate_expires_s = certificates.not_after_s(certificates.parse_certificates(pem)[0])
    except (ValueError, IndexError):  # OpenSSL accepts more formats than our parser; continue without the expiry
        meter.certificate_expires_s = None
    return context
