"""Request one outside timestamp. The master runs this module in a child process.

Unlike a thread, a process can be stopped at any point, such as during a DNS lookup or while a server drips its response
headers. It also keeps the parsing of a hostile response from holding the node's GIL.

Standard input is a JSON object with ``url``, ``ca_file``, ``digest`` (hex) and ``timeout_s``. The output has either
``error``, or ``token`` (hex), ``time_ms`` and ``authority``. If the only error is an untrusted certificate,
``error`` comes with ``untrusted_token`` (hex). Keep input and output compatible, because a node that has not been
restarted after an upgrade runs the new version of this module.
"""

from __future__ import annotations

import json
import secrets
import signal
import sys
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit
from urllib.request import HTTPRedirectHandler, Request, build_opener

from replicad import __version__
from replicad.errors import KeyFileError, VerificationError
from replicad.security import rfc3161

_HEADERS = {"Content-Type": "application/timestamp-query", "User-Agent": f"replicad/{__version__}"}


class _NoRedirects(HTTPRedirectHandler):
    """Prevents an authority from directing requests into the node's network."""

    def redirect_request(self, *_: object, **__: object) -> None:
        return None


def request_token(url: str, ca_file: Path, digest: bytes) -> dict[str, object]:
    """Request a token, verify it exactly as an auditor will, and return the output. There is no timeout."""
    try:
        roots = rfc3161.read_roots(ca_file)
    except OSError as exc:
        return {"error": f"cannot read timestamps.ca_file: {exc.strerror}"}
    except KeyFileError:
        return {"error": f"timestamps.ca_file must contain 1 to {rfc3161.MAX_ROOTS} PEM certificates"}
    nonce = secrets.randbits(63)
    request = Request(url, rfc3161.make_request(digest, nonce), _HEADERS)  # noqa: S310 - the config allows only HTTP
    buffer = bytearray(rfc3161.MAX_TOKEN_BYTES)  # read() would ignore its limit after a negative chunk size
    try:
        with build_opener(_NoRedirects).open(request) as response:
            size = response.readinto(buffer)
        encoded = rfc3161.token_in(bytes(buffer[:size]))
        return _output_for(encoded, roots, digest, nonce)
    except (OSError, HTTPException, ValueError, VerificationError) as exc:
        is_proxied = request.host != urlsplit(url).netloc
        return {"error": _error_text(exc) + (" (through the proxy)" if is_proxied else "")}


def _output_for(encoded: bytes, roots: rfc3161.Roots, digest: bytes, nonce: int) -> dict[str, object]:
    """Verify a token and return the output. Raises VerificationError."""
    try:
        token = rfc3161.verify_token(encoded, roots)
        output = {"token": encoded.hex(), "time_ms": token.time_ms, "authority": token.authority}
    except rfc3161.UntrustedToken as exc:
        token = exc.token
        output = {"error": str(exc), "untrusted_token": encoded.hex()}
    if (token.algorithm, token.digest, token.nonce) != ("sha256", digest, nonce):
        raise VerificationError("timestamp", "the token belongs to another request")
    return output


def _error_text(error: Exception) -> str:
    """Describe an error without quoting the response or the proxy settings, because all readers can see the text."""
    if isinstance(error, HTTPError):
        return f"HTTP status {error.code}"
    if isinstance(error, URLError):
        return str(error.reason)
    if isinstance(error, OSError | VerificationError):
        return str(error)
    return "the response is not valid HTTP, or the proxy setting is invalid"


def main() -> None:
    task = json.load(sys.stdin)
    signal.setitimer(signal.ITIMER_REAL, task["timeout_s"])  # ends this process even if the node has been killed
    json.dump(request_token(task["url"], Path(task["ca_file"]), bytes.fromhex(task["digest"])), sys.stdout)
