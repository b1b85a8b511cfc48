"""Check that gateways are ready and that their certificates are not about to expire."""

from __future__ import annotations

import asyncio
import re
import ssl
import sys
from collections.abc import Sequence
from http import HTTPStatus
from urllib.parse import SplitResult

from replicad.admin.status.rows import Condition
from replicad.admin.status.verdict import Verdict
from replicad.core.health import Reason
from replicad.errors import HOW_TO_RENEW
from replicad.security import certificates
from replicad.text.units import DAY_S

NOTICE_S = 30 * DAY_S  # the default of a node's tls.notice_days


async def gateway_warning(urls: Sequence[SplitResult], *, timeout_s: float, now_s: float) -> Verdict | None:
    """Return a warning about the first gateway that needs attention, or None."""
    warnings = await asyncio.gather(*(_check(url, timeout_s=timeout_s, now_s=now_s) for url in urls))
    return next(filter(None, warnings), None)


async def _check(url: SplitResult, *, timeout_s: float, now_s: float) -> Verdict | None:
    try:
        pem = await asyncio.wait_for(_probe(url), timeout_s)
        chain = certificates.parse_certificates(pem) if pem else ()
    except (OSError, ValueError, EOFError, asyncio.LimitOverrunError) as exc:
        summary = f"The gateway {url.netloc} is not ready: {str(exc) or 'it did not respond'}"
        remedy = "check `systemctl status replicad-gateway` on its host, and that this host may connect to it"
        return Verdict(Condition.WARNING, "gateway_down", summary, remedy)
    for certificate in chain:
        expires_s = certificates.not_after_s(certificate)
        if now_s < certificates.not_before_s(certificate):
            summary = f"The certificate of the gateway {url.netloc} is not valid yet"
            return Verdict(Condition.WARNING, "gateway_down", summary, "check the clocks, or reissue the certificate")
        if now_s >= max(expires_s - NOTICE_S, certificates.renew_by_s(certificate)):
            summary = f"The certificate chain of the gateway {url.netloc} expires on {certificates.day(expires_s)}"
            remedy = f"renew it {HOW_TO_RENEW}, then reload the gateway"
            return Verdict(Condition.WARNING, Reason.CERTIFICATE_EXPIRY.value, summary, remedy)
    return None


async def _probe(url: SplitResult) -> bytes:
    """Request /readyz, and return the server's PEM chain if it uses TLS. Raises if it is not ready."""
    context = None
    if url.scheme == "https":
        # An operator's own certificate may come from any CA and omit this address. The request contains no secrets.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    reader, writer = await asyncio.open_connection(url.hostname, url.port or (443 if context else 80), ssl=context)
    try:
        pem = _chain_of(writer.get_extra_info("ssl_object")) if context else ""
        path = f"{url.path.rstrip('/')}/readyz"
        writer.write(f"GET {path} HTTP/1.1\r\nHost: {url.netloc}\r\nConnection: close\r\n\r\n".encode())
        status = re.match(rb"HTTP/1\.[01] (\d{3})", await reader.readline())
        headers = await reader.readuntil(b"\r\n\r\n") if status else b""
    finally:
        writer.transport.abort()
    if status is None:
        raise ValueError("the response is not HTTP")
    if int(status[1]) != HTTPStatus.OK:
        raise ValueError(f"HTTP status {int(status[1])}")
    if b"application/json" not in headers:
        raise ValueError("another server responded, such as a proxy's login page")
    return pem.encode()


def _chain_of(connection: ssl.SSLObject) -> str:
    if sys.version_info >= (3, 13):
        return "".join(map(ssl.DER_cert_to_PEM_cert, connection.get_unverified_chain()))
    chain = connection._sslobj.get_unverified_chain()  # type: ignore[attr-defined]  # not yet public
    return "".join(certificate.public_bytes() for certificate in chain)
