"""The ``replicad-gateway`` command: options, errors that prevent a start, exit codes. Works without aiohttp."""

from __future__ import annotations

import argparse
import ipaddress
import os
import signal
import sys
from collections.abc import Mapping, Sequence
from importlib.util import find_spec

from replicad import __version__
from replicad.address import is_loopback, split_address
from replicad.config.units import parse_size
from replicad.errors import OperatorError, ReplicadError
from replicad.files import fill_standard_streams
from replicad.gateway.settings import Settings
from replicad.log.limits import MAX_PAYLOAD_BYTES
from replicad.net import event_loop, grpc_tuning
from replicad.process import streams
from replicad.process.hangup import Hangup
from replicad.process.logger import set_up_logging
from replicad.process.systemd import Notifier

#: For each option with a value: its variable, the name of the value, its default, and its help.
_OPTIONS = {
    "--address": ("REPLICAD_ADDRESS", "HOST:PORT,...", "127.0.0.1:50052", "addresses of the nodes"),
    "--ca": ("REPLICAD_CA", "FILE", "", "CA bundle for the nodes' certificates; required unless all are on loopback"),
    "--listen": ("REPLICAD_GATEWAY_LISTEN", "HOST:PORT", "127.0.0.1:8080", "address to listen on"),
    "--tls-cert": ("REPLICAD_GATEWAY_TLS_CERT", "FILE", "", "certificate for HTTPS, with its chain"),
    "--tls-key": ("REPLICAD_GATEWAY_TLS_KEY", "FILE", "", "private key of that certificate"),
    "--trusted-proxy": (
        "REPLICAD_GATEWAY_TRUSTED_PROXY",
        "NETWORK,...",
        "",
        "addresses or networks of proxies whose X-Forwarded-For is believed",
    ),
    "--max-payload": ("REPLICAD_GATEWAY_MAX_PAYLOAD", "SIZE", "1MiB", "largest body; use the nodes' limits.payload"),
}
_PLAIN_HTTP = "REPLICAD_GATEWAY_PLAIN_HTTP"


def main(argv: Sequence[str] | None = None) -> int:
    """Run the gateway until SIGTERM or SIGINT. Return an exit code of :class:`ExitCode`."""
    hangup = Hangup()
    fill_standard_streams()
    grpc_tuning.tune(os.environ)
    try:
        settings = parse(sys.argv[1:] if argv is None else argv, os.environ)
        if find_spec("aiohttp") is None:
            raise OperatorError("aiohttp is missing; install python3-aiohttp, or run: pip install 'replicad[gateway]'")
        from replicad.gateway.service import serve  # noqa: PLC0415 - imports aiohttp

        set_up_logging(program="replicad-gateway")
        event_loop.run(serve(settings, hangup))
    except ReplicadError as exc:
        streams.complain(f"replicad-gateway: {exc}")
        Notifier().status(f"not started: {exc}")
        return exc.exit_code
    except KeyboardInterrupt:  # before the gateway handles the signal itself
        return 128 + signal.SIGINT
    return 0


def parse(argv: Sequence[str], env: Mapping[str, str]) -> Settings:
    """Return the settings. An option takes precedence over its variable. Exits with 2 if one is invalid."""
    parser = _parser()
    options = parser.parse_args(argv)
    for option, (variable, _, default, _) in _OPTIONS.items():
        if getattr(options, name := option[2:].replace("-", "_")) is None:
            setattr(options, name, env.get(variable) or default)
    options.plain_http |= env.get(_PLAIN_HTTP) == "1"
    try:
        return _checked(options)
    except ValueError as exc:
        # The systemd unit has only the variables.
        variables = {option: variable for option, (variable, *_) in _OPTIONS.items()} | {"--plain-http": _PLAIN_HTTP}
        named = ", ".join(f"{option} is {variable}" for option, variable in variables.items() if option in str(exc))
        parser.error(f"{exc} (in the environment, {named})" if named else str(exc))


def _checked(options: argparse.Namespace) -> Settings:
    from replicad.address import is_local  # noqa: PLC0415 - imports gRPC
    from replicad.client.settings import checked_address  # noqa: PLC0415 - imports gRPC

    addresses = tuple(map(checked_address, _items(options.address)))
    if not addresses:
        raise ValueError("--address is empty; give HOST:PORT of each node, separated by commas")
    if not options.ca and not all(map(is_local, addresses)):
        raise ValueError("tokens would be sent to the nodes unencrypted; give their CA bundle with --ca")
    if (listen := split_address(options.listen)) is None:
        raise ValueError(f"--listen {options.listen!r} is not HOST:PORT; write it like 127.0.0.1:8080 or [::]:8443")
    if bool(options.tls_cert) != bool(options.tls_key):
        raise ValueError("HTTPS needs a certificate and its key; give both --tls-cert and --tls-key")
    if not (options.tls_cert or options.plain_http or is_loopback(listen[0])):
        raise ValueError(
            f"callers would send their tokens to {options.listen} unencrypted; give --tls-cert and --tls-key, or"
            " --plain-http behind a proxy that terminates TLS"
        )
    try:
        proxies = tuple(map(ipaddress.ip_network, _items(options.trusted_proxy)))
    except ValueError as exc:
        raise ValueError(f"--trusted-proxy: {exc}; write it like 10.0.0.5 or 10.0.0.0/24") from exc
    try:
        payload_bytes = parse_size(options.max_payload)
    except ValueError as exc:
        raise ValueError(f"--max-payload {options.max_payload!r} is not a size; {exc}") from exc
    if not 1 <= payload_bytes <= MAX_PAYLOAD_BYTES:
        raise ValueError(f"--max-payload {options.max_payload} is out of range; give 1B to 64MiB")
    return Settings(addresses, options.ca, listen, options.tls_cert, options.tls_key, proxies, payload_bytes)


def _items(text: str) -> list[str]:
    return list(dict.fromkeys(text.replace(",", " ").split()))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="replicad-gateway",
        description="Serve a replicad cluster over HTTP and JSON. The gateway has no rights but those of its callers.",
        epilog="SIGHUP reloads the certificate, its key and the CA bundle. GET /openapi.json describes the API.",
    )
    for option, (variable, metavar, default, text) in _OPTIONS.items():
        fallback = f", else {default}" if default else ""
        parser.add_argument(option, metavar=metavar, help=f"{text} (default: {variable}{fallback})")
    parser.add_argument(
        "--plain-http",
        action="store_true",
        help=f"listen without TLS on an address other than loopback (or set {_PLAIN_HTTP}=1)",
    )
    parser.add_argument("--version", action="version", version=f"replicad-gateway {__version__}")
    return parser
