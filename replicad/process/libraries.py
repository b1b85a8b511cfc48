"""Check for the gateway's optional dependencies.

Commands run this check before starting the gateway, so that users see installation instructions instead of an
ImportError.
"""

from __future__ import annotations

from importlib.util import find_spec


def missing_gateway_library() -> str:
    """Return an error message if a gateway dependency is missing, or an empty string otherwise."""
    if find_spec("aiohttp") is None:
        return "aiohttp is missing; install it with `pip install 'replicad[gateway]'`"
    return ""
