"""Request REPLICAD_HEARTBEAT_URL. The packaged units run this module after their check has passed.

Anyone who knows the URL can hide an outage, so it is never an argument and never printed. With ``--optional``, an unset
variable is not an error. With ``--senders``, REPLICAD_SENDERS_HEARTBEAT_URL is requested instead.

An outside service reports silence, because a host cannot report its own failure. Only one node sends the cluster's
heartbeat, since several would spread the secret and let a node with outdated settings hide a fault.
"""

from __future__ import annotations

import os
import re
import signal
import ssl
import sys
from http.client import HTTPException
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

from replicad import __version__
from replicad.errors import ExitCode

URL_VARIABLE = "REPLICAD_HEARTBEAT_URL"
SENDERS_URL_VARIABLE = "REPLICAD_SENDERS_HEARTBEAT_URL"
ATTEMPTS = 3  # a weekly check has no second chance
TIMEOUT_S = 10


def send(url: str, *, timeout_s: float = TIMEOUT_S) -> str:
    """Request the URL. Return "" on success, or else an error message that contains no part of the URL."""
    error = ""
    for _ in range(ATTEMPTS):
        try:
            request = Request(url, headers={"User-Agent": f"replicad/{__version__}"})  # noqa: S310 - see main()
            with urlopen(request, timeout=timeout_s) as response:  # noqa: S310
                is_same_page = urlsplit(response.url).path.rstrip("/") == urlsplit(url).path.rstrip("/")
                return "" if is_same_page else "redirected to another page, such as a login form"
        except HTTPError as exc:
            exc.close()
            error = f"HTTP status {exc.code}"
        except (OSError, HTTPException, ValueError) as exc:
            error = _error_text(exc.reason if isinstance(exc, URLError) else exc)
    return error


def _error_text(error: object) -> str:
    if isinstance(error, ssl.SSLError):
        return f"{error.reason} (the receiver's CA must be in the system store, from the ca-certificates package)"
    if isinstance(error, OSError):
        return error.strerror or "no response"
    return "the URL, the proxy setting or the response is invalid"


def main() -> int:
    variable = SENDERS_URL_VARIABLE if sys.argv[1:] == ["--senders"] else URL_VARIABLE
    url = os.environ.get(variable, "")
    if not url and sys.argv[1:] == ["--optional"]:
        return ExitCode.OK
    if not re.match("https?://[^/@]+(/|$)", url):
        sys.stderr.write(f"heartbeat not sent: set {variable} to an http or https URL without a user name\n")
        return ExitCode.CONFIG
    signal.alarm(2 * ATTEMPTS * TIMEOUT_S)  # ends the process if a receiver drips its response
    if error := send(url):
        sys.stderr.write(f"heartbeat not delivered: {error}; check the receiver and {variable}\n")
        return ExitCode.TRY_AGAIN
    return ExitCode.OK


if __name__ == "__main__":
    sys.exit(main())
