"""Serve the web UI's static files (docs/use/web-ui.md).

The files are served without authentication. The UI prompts for a token once it has loaded.
"""

from __future__ import annotations

from importlib.resources import files
from typing import NamedTuple

from aiohttp import web

from replicad.gateway.problems import HEADERS
from replicad.gateway.verifier import verifier_page

#: Record content is untrusted, so only the UI's own scripts may run, and they cannot convert strings to HTML.
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none';"
    " form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
)

_HEADERS = {
    **HEADERS,
    "Cross-Origin-Opener-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
}
_TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}


class PageFile(NamedTuple):
    """A static file held in memory."""

    content_type: str
    content: bytes
    policy: str = POLICY

    def response(self) -> web.Response:
        """Return a response that serves this file."""
        headers = {**_HEADERS, "Content-Security-Policy": self.policy}
        return web.Response(body=self.content, content_type=self.content_type, charset="utf-8", headers=headers)


def page_files() -> dict[str, PageFile]:
    """Load the static files, keyed by URL path."""
    by_path = {}
    for file in files("replicad.gateway").joinpath("static").iterdir():
        _, _, extension = file.name.rpartition(".")
        if content_type := _TYPES.get(extension):
            by_path[f"/static/{file.name}"] = PageFile(content_type, file.read_bytes())
    by_path["/"] = by_path.pop("/static/index.html")
    del by_path["/static/verify.html"]  # only a template
    verifier = verifier_page()
    by_path["/verify.html"] = PageFile(_TYPES["html"], verifier.content, f"{verifier.policy}; frame-ancestors 'none'")
    return by_path
