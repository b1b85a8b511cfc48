"""The files and units of the scheduled imports on a host; see replicad-import(8)."""

from __future__ import annotations

import re
import shlex

from .credentials import principal_fingerprint
from .host import Host
from .shapes import InstalledImport

SETTINGS_DIR = "/etc/replicad-import"
IMPORT_CA = f"{SETTINGS_DIR}/ca.crt"
NAME = "[a-z0-9][a-z0-9_-]{0,22}"  # the unit's user is _import-NAME, and a user name has at most 31 characters
HEADING = "# Written by Ansible for "  # followed by the inventory host


def service_of(name: str) -> str:
    """Return the name of an import's service."""
    return f"replicad-import@{name}.service"


def timer_of(name: str) -> str:
    """Return the name of an import's timer."""
    return f"replicad-import@{name}.timer"


def installed_imports(host: Host) -> dict[str, InstalledImport]:
    """Return the imports that the playbooks have set up, by name. Those that were set up by hand are omitted."""
    imports = {}
    for path in sorted(host.path(SETTINGS_DIR).glob("*")):
        if not re.fullmatch(NAME, path.name) or not path.is_file():
            continue
        text = host.text(f"{SETTINGS_DIR}/{path.name}")
        if text.startswith(HEADING):
            imports[path.name] = InstalledImport(
                host=text.partition("\n")[0].removeprefix(HEADING),
                source=_setting(text, "REPLICAD_IMPORT_FROM"),
                stream=_setting(text, "REPLICAD_IMPORT_OPTIONS").partition('"--stream" "')[2].partition('"')[0],
                token=principal_fingerprint({"token": _setting(text, "AUTH_TOKEN")}),
                service=host.unit(service_of(path.name))["ActiveState"],
                timer=host.unit(timer_of(path.name))["ActiveState"],
            )
    return imports


def _setting(text: str, name: str) -> str:
    match = re.search(rf"(?m)^{name}=(.*)", text)
    try:
        return " ".join(shlex.split(match[1])) if match else ""
    except ValueError:  # edited by hand
        return ""
