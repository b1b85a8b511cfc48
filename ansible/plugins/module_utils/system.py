"""Check that a host's operating system can run the packages."""

from __future__ import annotations

import re

from .host import Host, version_numbers

OLDEST_VERSIONS = {"debian": [11], "ubuntu": [22, 4]}
ARCHITECTURES = ("amd64", "arm64")


def system_problem(host: Host, architecture: str) -> str:
    """Return why the host is not supported, or ""."""
    text = host.text("/etc/os-release") or host.text("/usr/lib/os-release")
    release = {name: value.strip("\"'") for name, value in re.findall(r"(?m)^(\w+)=(.*)", text)}
    oldest = OLDEST_VERSIONS.get(release.get("ID", ""))
    version = version_numbers(release.get("VERSION_ID", ""))  # Debian testing has none
    if oldest is None or (version and version < oldest):
        name = release.get("PRETTY_NAME", "Its operating system")
        return f"{name} is not supported. Use Debian 11 or later, or Ubuntu 22.04 or later"
    if architecture not in ARCHITECTURES:
        return f"The {architecture} architecture is not supported. Use {' or '.join(ARCHITECTURES)}"
    if not host.has_systemd:
        return "systemd is not running, and the services need it"
    return ""
