"""The preflight rules and the plan of the recover playbook (docs/internals/adr/0030).

A lost node is replaced in place: it keeps its name and its vote, and gets a new address, new keys and an empty disk.
The survivors reject the old host's TLS key before the new host starts, so to the cluster this is merely a lost disk.

Each run derives the plan from the hosts. The fleet directory records only the lost nodes' old keys, by which a rerun
tells a replacement from the node that it replaces.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from ..filter.checks import listed
from ..module_utils.shapes import Json
from ..module_utils.tls import key_fingerprint
from .site import Site


def wrong_names(site: Site) -> Iterator[str]:
    """Only the operator can tell a lost host from an unreachable one."""
    if not site.lost:
        yield "Name the hosts that are lost for good, as in -e lost=node-1,node-2"
    elif unknown := set(site.lost) - set(site.in_run):
        yield (
            f"{listed(unknown)} is not a node, gateway, archiver or sender in this run. Keep a lost host's name in the"
            " inventory, and change only its address"
        )
    elif excluded := set(site.nodes) - set(site.in_run):
        yield f"Every node needs the new configuration, so --limit must not exclude {listed(excluded)}"
    elif not _survivors(site):
        yield "All nodes are lost. Run replicad.cluster.restore instead"
    elif len({node["address"] for node in site.nodes.values()}) < len(site.nodes):
        yield "Two nodes have the same address. Correct the inventory"
    elif site.unlisted_nodes:
        yield f"{listed(site.unlisted_nodes)} is missing from the inventory. Put it back, with its new host's address"
    elif added := [host for host, node in site.nodes.items() if not node["public_key"]]:
        yield f"{listed(added)} has never been a node. Take it out of the inventory, and add it after the recovery"
    elif omitted := set(site.recovery["lost"]).intersection(site.nodes) - set(site.lost):
        yield f"An earlier recovery was interrupted. Finish it with -e lost={','.join(sorted({*site.lost, *omitted}))}"


def unfinished_recovery(site: Site) -> Iterator[str]:
    """Only the recover playbook resubmits the erasure orders and confirms the archive's new history."""
    if lost := site.recovery["lost"]:
        yield f"A recovery was interrupted. Finish it with replicad.cluster.recover -e lost={','.join(lost)}"


def unusable_hosts(site: Site) -> Iterator[str]:
    """Every survivor must be compared and reconfigured, and every lost host needs a replacement."""
    for host in site.lost:
        if host not in site.reached:
            yield (
                f"Cannot reach the replacement for {host}: {site.surveys[host]['error'].strip()}\n"
                "Provision a blank host, and enter its address in the inventory"
            )
    for host in _survivors(site):
        if host not in site.reached:
            yield f"Cannot reach {host} over SSH. Start it. If it is lost too, replace its host and add it to -e lost="
        elif host not in site.configs:
            yield f"{host} is blank. Check its address. If its old host is lost too, add it to -e lost="
        elif site.reached[host]["log_id"] and not site.reached[host]["log_end"]:
            yield f"Cannot read the log on {host}. Start replicad there. If the log is lost, add the host to -e lost="


def abandoned_logs(site: Site) -> Iterator[str]:
    """A recovery must not give up a working node, or the most recent log."""
    nodes = [host for host in site.unreplaced if host in site.members]
    for host in nodes:
        if site.members[host]["unit"] == "active" and site.members[host]["log_id"]:
            yield (
                f"{host} is running and has its log, so it is not lost. Check its address in the inventory. To move a"
                " working node, run replicad.cluster.remove_worker, and then deploy to add its replacement"
            )
    if _has_majority(site):
        return
    best = _best_survivor(site)
    for host in nodes:
        if _position(site, host) > _position(site, best):
            yield f"{host} has a more recent log than any survivor. Start replicad there, and take it out of -e lost="
    if _position(site, best) == (0, 0):
        yield "No survivor has a log. Check that the data disks are mounted, or run replicad.cluster.restore"
    elif not site.nodes[best]["voter"]:
        yield f"{best} has the most recent log, but is not a voter. Set replicad_voter: true for it"


def reused_tls_keys(site: Site) -> Iterator[str]:
    """With the operator's own PKI, a replacement needs a new key, because the old one is about to be revoked."""
    for host in set(site.unreplaced).intersection(site.nodes) - set(site.recovery["lost"]):
        if _provided_key(site, host) in site.tls_keys.of(site.nodes[host]["name"]):
            yield f"The lost host {host} held its TLS key. Set a new replicad_tls_key and replicad_tls_certificate"


def revoke_tls_keys(site: Site, hosts: list[str]) -> None:
    """Revoke the TLS keys of these lost hosts, except for any that the inventory still provides."""
    for host in set(hosts).intersection(site.nodes):
        site.tls_keys.revoke(site.nodes[host]["name"], keep={_provided_key(site, host)} - {""})


def plan(site: Site) -> Json:
    """Return the plan that modules/preflight.py describes."""
    names = [site.nodes[host]["name"] for host in site.lost if host in site.nodes and host not in site.recovery["lost"]]
    return {
        "survivors": _survivors(site),
        "best": _best_survivor(site),
        "has_majority": _has_majority(site),
        "data_loss": record(site)["data_loss"],
        "unreplaced": site.unreplaced,
        "newly_lost": names,
    }


def record(site: Site) -> Json:
    """Return the new value of Site.recovery."""
    keys = {host: site.nodes.get(host, {}).get("public_key", "") for host in site.unreplaced}
    return {"lost": site.recovery["lost"] | keys, "data_loss": site.recovery["data_loss"] or not _has_majority(site)}


def _provided_key(site: Site, host: str) -> str:
    file = site.hostvars[host].get("replicad_tls_certificate")
    return key_fingerprint(site.text(Path(file).expanduser())) if file else ""


def _survivors(site: Site) -> list[str]:
    return [host for host in site.nodes if host not in site.lost]


def _can_vote(site: Site, host: str) -> bool:
    return host in site.configured and not site.configured[host]["log_end"].get("partial", True)


def _has_majority(site: Site) -> bool:
    """Return whether the remaining voters have every committed record, under each voter list that may be in force."""
    intact = {node["name"] for host, node in site.nodes.items() if _can_vote(site, host)}
    lists = [{node["name"] for node in site.nodes.values() if node["voter"]}]
    for host in site.configured:
        lists.append({node["name"] for node in site.configs[host]["nodes"] if node.get("voter", True)})
    return all(2 * len(voters & intact) > len(voters) for voters in lists)


def _position(site: Site, host: str) -> tuple[int, int]:
    end = site.reached[host]["log_end"]
    return end.get("last_epoch", 0), end.get("size", 0)


def _best_survivor(site: Site) -> str:
    """Return the host to promote. With a majority, any intact voter will do, because it fetches what it lacks."""
    if _has_majority(site):
        return max(_survivors(site), key=lambda host: site.nodes[host]["voter"] and _can_vote(site, host))
    return max(_survivors(site), key=lambda host: (_position(site, host), site.nodes[host]["voter"]))
