"""The preflight rules for scheduled imports. As in site_checks.py, each takes a Site and yields its problems."""

from __future__ import annotations

from collections.abc import Iterator

from ..filter import heartbeats
from ..filter.imports import gateway_url
from .imports import VARIABLE, duration_s
from .site import Site


def misplaced_imports(site: Site) -> Iterator[str]:
    """An import needs a host that the playbooks manage, and a gateway that it can verify."""
    hosts = {*site.nodes, *site.group("gateways"), *site.group("archivers")}
    for entry in site.imports:
        subject = f"The entry {entry.name} in {VARIABLE}"
        if not site.group("gateways"):
            yield f"{VARIABLE} requires a gateway. Add a host to the replicad_gateways group"
        elif entry.host not in hosts:
            yield f"{subject} has the host {entry.host}. Set host to a node, a gateway or an archiver"
        elif not gateway_url(entry, site.groups, site.hostvars):
            yield (
                f"{subject} needs a gateway's URL, because no gateway listens on the network with a certificate from"
                " the cluster CA. Set REPLICAD_HTTP in its environment"
            )


def long_look_backs(site: Site) -> Iterator[str]:
    """The log deduplicates only the records that it still has, so an import must not reach back to deleted ones."""
    retentions = [site.hostvars[host].get("replicad_retention") for host in site.nodes]
    periods = [retention.get("keep") for retention in retentions if isinstance(retention, dict)]
    keep = min(filter(duration_s, periods), key=duration_s, default=None)  # the nodes report an invalid period
    for entry in site.imports:
        if keep and duration_s(entry.look_back) >= duration_s(keep):
            yield (
                f"The entry {entry.name} in {VARIABLE} looks back {entry.look_back}, but replicad_retention keeps"
                f" records for only {keep}, so deleted records could return. Set a shorter look_back, such as"
                f" look_back: {duration_s(keep) * 3 / 4 / 3600:.0f}h"
            )


def shared_import_heartbeats(site: Site) -> Iterator[str]:
    """With a shared URL, one check would hide the other's failure."""
    owners = {
        str(site.hostvars[host].get(variable, "")): variable
        for variable, group in heartbeats.GROUPS.items()
        for host in site.groups.get(group, ())
    }
    for entry in site.imports:
        if entry.heartbeat_url and entry.heartbeat_url in owners:
            yield (
                f"The entry {entry.name} in {VARIABLE} has the same heartbeat_url as {owners[entry.heartbeat_url]}, so"
                " one would hide the other's failure. Use two URLs"
            )
        owners[entry.heartbeat_url] = f"the entry {entry.name}"


def renamed_imports(site: Site) -> Iterator[str]:
    """The token's name and the stream are part of every ID, so the log cannot deduplicate across a change of either."""
    if site.settings.rename_imports:
        return
    installed = {name: old for host in site.reached for name, old in site.installed_imports(host).items()}
    names = {entry.name for entry in site.imports}
    for entry in site.imports:
        if entry.name in installed and (stream := installed[entry.name]["stream"]) != entry.stream:
            yield (
                f"The entry {entry.name} in {VARIABLE} has changed its stream from {stream}, so a backfill or a new"
                " host would store its events again, including erased ones. Restore the stream, or add"
                " -e replicad_rename_imports=true"
            )
        for name, old in installed.items():
            is_replaced = name not in names and entry.name not in installed
            outer, inner = sorted((source.rstrip("/") + "/" for source in (old["source"], entry.source)), key=len)
            if is_replaced and inner.startswith(outer):
                yield (
                    f"The entry {name} in {VARIABLE} was renamed to {entry.name}, so the events of the last"
                    f" {entry.look_back} would be stored again. Restore its name, or add"
                    " -e replicad_rename_imports=true"
                )
