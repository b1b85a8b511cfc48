"""Filter that checks the heartbeat URLs. They are secrets, so its messages never quote them."""

from __future__ import annotations

import re
from collections.abc import Callable

from ..module_utils.shapes import Groups, HostVars

CLUSTER_VARIABLE = "replicad_heartbeat_url"
SENDERS_VARIABLE = "replicad_senders_heartbeat_url"
#: The group whose hosts request each URL.
GROUPS = {
    CLUSTER_VARIABLE: "replicad",
    SENDERS_VARIABLE: "replicad",
    "replicad_rules_heartbeat_url": "replicad",
    "replicad_archive_heartbeat_url": "replicad_archivers",
    "replicad_auditor_heartbeat_url": "replicad_auditors",
}
URL = r"(?=[!-~]+\Z)https?://[^/@]+(/.*)?"


def heartbeat_problems(groups: Groups, hostvars: HostVars) -> list[str]:
    """Check the inventory's heartbeat URLs without contacting a receiver, which may be down."""
    owners: dict[str, str] = {}
    for variable, group in GROUPS.items():
        urls = {str(hostvars[host].get(variable, "")) for host in groups.get(group, ())}
        if group == "replicad" and len(urls) > 1:
            return [f"{variable} differs between the nodes. Set it in the vars of the replicad group"]
        if urls == {""} and any(hostvars[host].get(variable) for host in groups.get("all", ())):
            return [f"{variable} is set only for hosts outside the {group} group. Set it in the vars of the all group"]
        for url in urls - {""}:
            if not re.fullmatch(URL, url):
                return [f"{variable} is invalid. Use an http or https URL without spaces or a user name"]
            if owners.setdefault(url, variable) != variable:
                return [f"{variable} equals {owners[url]}, so one check would hide the other's failure. Use two URLs"]
    if SENDERS_VARIABLE in owners.values() and CLUSTER_VARIABLE not in owners.values():
        return [f"{SENDERS_VARIABLE} requires {CLUSTER_VARIABLE}. Set both, to different URLs"]
    return []


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"heartbeat_problems": heartbeat_problems}
