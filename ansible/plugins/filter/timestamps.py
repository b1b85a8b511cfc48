"""Filters for outside timestamps."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

from ..module_utils.shapes import StatusRow

GUIDE = "docs/operate/timestamps.md"
PLACEHOLDER = r"https?://tsa\.example\.(org|net)/?"


def timestamp_problems(urls: object, *, ca_file: str, proxy: str, urls_by_host: list[object]) -> list[str]:
    """Check one node's timestamp variables without contacting an authority, which may be down."""
    if not isinstance(urls, list) or not all(re.fullmatch("https?://[!-~]+", str(url)) for url in urls):
        return ["replicad_timestamp_urls must be a list of http or https URLs, in brackets"]
    if placeholders := [url for url in urls if re.fullmatch(PLACEHOLDER, url)]:
        return [
            f"{placeholders[0]} in replicad_timestamp_urls is a placeholder. Choose a timestamp authority and download"
            f" its root certificate; see {GUIDE}. To deploy without outside timestamps, delete replicad_timestamp_urls"
            " and replicad_timestamp_ca_file from the inventory"
        ]
    if any(urls_by_host) and not all(urls_by_host):
        return ["replicad_timestamp_urls is set for only some nodes. Set it in the vars of the replicad group"]
    if bool(urls) != bool(ca_file):
        return ["Set both replicad_timestamp_urls and replicad_timestamp_ca_file, or neither"]
    if proxy and not re.fullmatch(r"""http://[^\s"'\\]+""", proxy):
        return ["replicad_timestamp_proxy is invalid. Use http://HOST:PORT, and percent-encode any password"]
    return _ca_problems(ca_file) if ca_file else []


def _ca_problems(file: str) -> list[str]:
    remedy = f"Save the authority's root certificate there in PEM format; see {GUIDE}"
    try:
        content = Path(file).expanduser().read_bytes()
    except OSError as error:
        return [f"Cannot read replicad_timestamp_ca_file ({file} on the controller): {error.strerror}. {remedy}"]
    if b"-----BEGIN CERTIFICATE-----" not in content:
        return [f"replicad_timestamp_ca_file ({file}) does not contain a PEM certificate. {remedy}"]
    return []


def timestamp_note(master: StatusRow) -> str:
    """Describe the outcome of the master's last request. ``master`` is empty if its status is unknown."""
    if error := master.get("timestamp_error"):
        return f"WARNING - the master cannot obtain an outside timestamp, and keeps trying ({error}). See {GUIDE}."
    if master.get("timestamp_ms"):
        return "Outside timestamps are enabled."
    return "Outside timestamps are configured. Check with replicad-cli status that the first one arrives."


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"timestamp_problems": timestamp_problems, "timestamp_note": timestamp_note}
