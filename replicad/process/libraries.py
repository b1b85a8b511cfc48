"""The optional libraries of the gateway.

Commands check for them before they start the HTTP gateway, so that the user gets a remedy instead of an ImportError.
"""

from __future__ import annotations

from importlib.util import find_spec


def missing_gateway_library() -> str:
    """Return a message if a library of the gateway is not installed; otherwise ""."""
    if find_spec("aiohttp") is None:
        return "aiohttp is missing; run: pip install 'replicad[gateway]'"
    return ""
