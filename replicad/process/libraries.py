"""Check for the libraries that only an extra installs, so that users see a remedy instead of an ImportError.

This module must not import any of them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from importlib.util import find_spec

#: The modules that each extra in pyproject.toml installs. uvloop is omitted, because everything works without it.
EXTRAS = {
    "server": (
        "grpc_health",
        "grpc_reflection",
        "prometheus_client",
        "re2",
        "sdnotify",
        "tantivy",
        "zstandard",
    ),
    "gateway": ("aiohttp", "dateutil", "multidict"),
    "archive": ("pyarrow", "boto3"),
    "rules": ("apprise",),
    "sigma": ("sigma",),
}
#: The oldest tested version in each grpcio series that a node accepts. pyproject.toml gives the reason.
TESTED_GRPCIO = ((1, 83, 2), (1, 86, 1))


def install_remedy(extra: str) -> str:
    """Return instructions for installing an extra. They use a path, because replicad is not on PyPI."""
    return f"pip install '.[{extra}]' in replicad's source tree, or install its wheel with the {extra} extra"


def missing_text(modules: Iterable[str], extra: str) -> str:
    return f"the {extra} extra is not installed (missing: {', '.join(modules)})"


def missing_extra(extra: str) -> str:
    """Return an error message with a remedy if the extra is not installed, or an empty string otherwise."""
    modules = dict.fromkeys((*EXTRAS[extra], *EXTRAS["server"]))  # the other extras include server
    missing = [module for module in modules if find_spec(module) is None]
    return f"{missing_text(missing, extra)}; run {install_remedy(extra)}" if missing else ""


def extra_of(module: str | None) -> str:
    """Return the extra that installs this module, or an empty string if there is none."""
    package = (module or "").partition(".")[0]
    return next((extra for extra, modules in EXTRAS.items() if package in modules), "")


def untested_grpcio(version: str) -> str:
    """Return an error message with a remedy if a node must not run on this grpcio version, or an empty string."""
    if match := re.fullmatch(r"(\d+)\.(\d+)\.(\d+)", version):
        numbers = tuple(map(int, match.groups()))
        if any(numbers[:2] == oldest[:2] and numbers >= oldest for oldest in TESTED_GRPCIO):
            return ""
    return (
        f"grpcio {version} has not been tested for a node, and a single malformed call can stop some versions; to"
        f" install a tested one, run {install_remedy('server')}"
    )
