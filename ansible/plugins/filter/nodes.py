"""Filters that build the list of nodes from the inventory and the fleet directory."""

from __future__ import annotations

import ipaddress
import re
from pathlib import Path

import yaml

# As in the role's defaults, which hostvars do not contain.
PORT = 50052
MUTUAL_PORT = 50152
METRICS_PORT = 9469
PRIORITY = 1
GATEWAY_PORT = 8443

EXAMPLE = "+PUT-THE-LINE-OF-"  # in packaging/examples


def peers(groups, hostvars, fleet_dir):
    """Return a dict for each node, the master first, including hosts that are down or excluded with --limit.

    ``public_key`` is "" if the fleet directory does not have it. ``stage`` is "joining" or "leaving" while a node is
    added or removed; it has no vote then. ``rotating``: its signing key is being replaced. ``source_addresses``: the
    addresses from which it calls the others. ``metrics_address`` is "" if other hosts cannot read its metrics.
    """
    found = [
        _peer(host, role, hostvars[host], Path(fleet_dir))
        for role, group in (("master", "master"), ("worker", "workers"))
        for host in groups.get(group, ())
    ]
    return [peer for peer in found if peer["stage"] != "left"]


def _peer(host, role, variables, fleet_dir):
    name = variables.get("replicad_node", host)
    address = _address(host, variables)
    known = fleet_node(fleet_dir, name)
    has_metrics = on_network(variables.get("replicad_metrics_listen_address", ""))
    return {
        "host": host,
        "name": name,
        "role": role,
        "address": f"{address}:{variables.get('replicad_port', PORT)}",
        "mutual_address": f"{address}:{variables.get('replicad_mutual_port', MUTUAL_PORT)}",
        "metrics_address": f"{address}:{variables.get('replicad_metrics_port', METRICS_PORT)}" if has_metrics else "",
        "voter": _is_true(variables.get("replicad_voter", True)) and not known.get("stage"),
        "priority": int(variables.get("replicad_priority", PRIORITY)),
        "public_key": known.get("public_key", ""),
        "former_keys": known.get("former_keys", []),
        "stage": known.get("stage", ""),
        "rotating": known.get("rotating", False),
        "source_addresses": known.get("source_addresses", []),
    }


def gateways(groups, hostvars):
    """Return HOST:PORT of each gateway that other hosts can call with the cluster's CA."""
    found = []
    for host in groups.get("gateways", ()):
        variables = hostvars[host]
        has_own_tls = variables.get("replicad_gateway_tls_certificate") or _is_true(
            variables.get("replicad_gateway_plain_http")
        )
        if not has_own_tls and on_network(variables.get("replicad_gateway_listen_address", "::")):
            found.append(f"{_address(host, variables)}:{variables.get('replicad_gateway_port', GATEWAY_PORT)}")
    return found


def _address(host, variables):
    return bracketed(variables.get("replicad_address", variables.get("ansible_host", host)))


def fleet_node(fleet_dir, name):
    """Return the contents of the node's file in the fleet directory; {} without one."""
    path = Path(fleet_dir) / "nodes" / f"{name}.yml"
    return (yaml.safe_load(path.read_text(encoding="utf-8")) or {}) if path.exists() else {}


def removed_nodes(fleet_dir):
    """Return the removed nodes for the section ``former_nodes`` of the configuration."""
    found = []
    for path in sorted((Path(fleet_dir) / "nodes").glob("*.yml")):
        known = fleet_node(fleet_dir, path.stem)
        if known.get("stage") == "left":
            last = {"public_key": known["public_key"], "until": known["left_at"]}
            found.append({"name": path.stem, "keys": [last, *known.get("former_keys", [])]})
    return found


def with_rotated_keys(known, result, is_over=False):
    """Return the node's record after a step of `keys rotate`, whose output is ``result``."""
    former = [{key: value for key, value in each.items() if value is not None} for each in result["former_keys"]]
    kept = {**known, "public_key": result["public_key"], "former_keys": former, "rotating": not is_over}
    return kept if kept["rotating"] else {key: value for key, value in kept.items() if key != "rotating"}


def with_new_key(known, public_key):
    """Return the record of a node that lost its key and has a new one. The old key has no last offset yet."""
    former = [{"public_key": known["public_key"]}, *known.get("former_keys", [])]
    return {**known, "public_key": public_key, "former_keys": former}


def with_former_keys_until(known, until):
    """Return the record with ``until`` as the last offset of each former key that had none."""
    return {**known, "former_keys": [{"until": until, **each} for each in known["former_keys"]]}


def joining_record(known, public_key):
    """Return the record of a joining node. A removed node keeps its old key as a former one."""
    if "left_at" in known and known["public_key"] != public_key:
        known = with_former_keys_until(with_new_key(known, public_key), known["left_at"])
    return {"public_key": public_key, "former_keys": known.get("former_keys", []), "stage": "joining"}


def node_names(text):
    """Return the names of the nodes in a configuration file; [] for the package's example."""
    config = yaml.safe_load(text)
    nodes = config.get("nodes", []) if isinstance(config, dict) else []
    return [] if EXAMPLE in text else [node["name"] for node in nodes if isinstance(node, dict) and "name" in node]


def config_entries(peers_list):
    """Return the peers for the section ``nodes`` of the configuration, without default values."""
    made = []
    for peer in peers_list:
        entry = {key: peer[key] for key in ("name", "address", "mutual_address", "public_key")}
        if peer["former_keys"]:
            entry["former_keys"] = peer["former_keys"]
        if not peer["voter"]:
            entry["voter"] = False
        if peer["priority"] != PRIORITY:
            entry["priority"] = peer["priority"]
        made.append(entry)
    return made


def debs(packages, directory):
    """Return a list for each package with its .deb files in a directory of the controller."""
    return [sorted(map(str, Path(directory).glob(f"{package}_*.deb"))) for package in packages]


def bracketed(host):
    """Return the host for HOST:PORT, an IPv6 address in brackets."""
    return f"[{host}]" if ":" in host and not host.startswith("[") else host


def on_network(host):
    """Return whether other hosts can reach a port that listens on this address; False for ""."""
    try:
        return not ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host not in ("", "localhost")


def alternative_names(hosts):
    """Return subject alternative names without duplicates, as DNS:log-1 or IP:192.0.2.1."""
    found = []
    for host in hosts:
        bare = host.strip("[]")
        try:
            name = f"IP:{ipaddress.ip_address(bare)}"
        except ValueError:
            name = f"DNS:{bare.lower()}"
        if name not in found:
            found.append(name)
    return found


def firewall_hint(tables, port):
    """Return what to check if nodes do not connect, from the output of `nft list table` on each host."""
    callers = {
        result["replicad_wait_host"]: re.findall(r"([0-9a-f.:]+) (?:timeout \S+ )?expires", result.get("stdout", ""))
        for result in tables
    }
    found = [f"on {host} from {', '.join(addresses)}" for host, addresses in callers.items() if addresses]
    if not found:
        return f"Check that the nodes reach each other on port {port}, and read journalctl -u replicad on each host"
    return (
        f"replicad-firewall.service refused calls to port {port}: {'; '.join(found)}. If one of these addresses is a"
        " node's, add it to replicad_node_networks and run the same playbook again"
    )


def _is_true(value):
    return value if isinstance(value, bool) else str(value).lower() in ("true", "yes", "on", "1", "y", "t")


class FilterModule:
    """Loaded by Ansible."""

    def filters(self):
        return {
            "peers": peers,
            "gateways": gateways,
            "config_entries": config_entries,
            "node_names": node_names,
            "fleet_node": fleet_node,
            "removed_nodes": removed_nodes,
            "joining_record": joining_record,
            "with_rotated_keys": with_rotated_keys,
            "with_new_key": with_new_key,
            "with_former_keys_until": with_former_keys_until,
            "bracketed": bracketed,
            "on_network": on_network,
            "debs": debs,
            "firewall_hint": firewall_hint,
            "alternative_names": alternative_names,
        }
