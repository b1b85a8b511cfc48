"""Filters that build the list of nodes from the inventory and the fleet directory."""

from __future__ import annotations

import ipaddress
import re
import socket
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

from ..module_utils.credentials import principal_fingerprint
from ..module_utils.id_key import id_key_fingerprint
from ..module_utils.shapes import Groups, HostVars, Json, Peer, Variables
from ..plugin_utils.fleet import fleet_node, fleet_nodes, is_encrypted

# Copies of the role defaults, which are not visible in hostvars.
PORT = 50052
MUTUAL_PORT = 50152
METRICS_PORT = 9469
PRIORITY = 1
GATEWAY_PORT = 8443

NODE_EXPORTER_PORT = 9100
CONNECT_TIMEOUT_S = 5

MASTER = "replicad_master"
WORKERS = "replicad_workers"

EXAMPLE = "+PUT-THE-LINE-OF-"  # the placeholder key in packaging/examples


def peers(groups: Groups, hostvars: HostVars, fleet_dir: str | Path) -> list[Peer]:
    """Return a dict for each node, master first, including hosts that are down or excluded with --limit.

    A newly listed node is left out until deploy begins to add it. The less obvious keys are:

    - ``public_key``: empty if the key is not in the fleet directory.
    - ``stage``: "joining" or "leaving" while the node is being added or removed, during which it does not vote.
    - ``is_new``: whether the node is joining, or has become a voter that not all nodes know of yet.
    - ``rotating``: whether its signing key is being rotated.
    - ``source_addresses``: the addresses from which it connects to other nodes.
    - ``metrics_address``: empty if its metrics are not reachable from other hosts.
    """
    nodes = inventory_nodes(groups, hostvars, fleet_dir)
    return [node for node in nodes if node["stage"] != "left" and not node["is_waiting"]]


def inventory_nodes(groups: Groups, hostvars: HostVars, fleet_dir: str | Path) -> list[Peer]:
    """Like ``peers``, but including the removed and the newly listed nodes in the inventory."""
    return [
        _peer(host, role, hostvars[host], Path(fleet_dir))
        for role, group in (("master", MASTER), ("worker", WORKERS))
        for host in groups.get(group, ())
    ]


def _peer(host: str, role: str, variables: Variables, fleet_dir: Path) -> Peer:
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
        "voter": is_true(variables.get("replicad_voter", True)) and not known.get("stage"),
        "priority": int(variables.get("replicad_priority", PRIORITY)),
        "public_key": known.get("public_key", ""),
        "former_keys": known.get("former_keys", []),
        "stage": known.get("stage", ""),
        "is_waiting": variables.get("_replicad_stage") == "waiting",
        "is_new": known.get("stage") == "joining" or known.get("promoting", False),
        "rotating": known.get("rotating", False),
        "source_addresses": known.get("source_addresses", []),
    }


def rolling_order(groups: Groups, without: str = "") -> list[str]:
    """Return the hosts in rolling order, inventory master last, or ["!all"] because Ansible rejects an empty list."""
    return [host for group in (WORKERS, MASTER) for host in groups.get(group, ()) if host != without] or ["!all"]


def growth_steps(groups: Groups, additions: Sequence[str], hosts: Sequence[str]) -> list[Json]:
    """Return the steps that add these hosts to the cluster, one at a time. ``hosts`` are the nodes in the run.

    Each step has the ``new_host``, a task file (``tasks``) and the ``hosts`` that run it. A node becomes a voter only
    after catching up, so the required majority does not grow while it copies the log.
    """
    steps = []
    for index, new_host in enumerate(additions):
        members = [host for host in rolling_order(groups) if host in hosts and host not in additions[index + 1 :]]
        others = [host for host in members if host != new_host]
        plan = [
            ("grow_check", others[:1]),
            ("grow_prepare", [new_host]),
            ("source_addresses", others),
            # The others must list the node before it starts, or it would exit if it has a log.
            *(("roll", [host]) for host in others),
            ("grow_start", [new_host]),
            *(("roll", [host]) for host in members),
            ("grow_finish", [new_host]),
        ]
        steps += [{"new_host": new_host, "tasks": tasks, "hosts": step_hosts} for tasks, step_hosts in plan]
    return steps


def is_small_growth(peers_list: list[Peer]) -> bool:
    """Return whether a node is being added to one or two voters, which cannot restart without blocking posts."""
    voters = [peer for peer in peers_list if peer["voter"] and not peer["is_new"]]
    return any(peer["is_new"] for peer in peers_list) and len(voters) <= 2


def leading_host(groups: Groups, hostvars: HostVars, without: str) -> str:
    """Return the first master-eligible host other than ``without``, or "" if there is no other host."""
    hosts = [host for group in (MASTER, WORKERS) for host in groups.get(group, ()) if host != without]
    voters = [host for host in hosts if is_true(hostvars[host].get("replicad_voter", True))]
    electable = [host for host in voters if int(hostvars[host].get("replicad_priority", PRIORITY))]
    return [*electable, *voters, *hosts, ""][0]


def gateways(groups: Groups, hostvars: HostVars) -> list[str]:
    """Return HOST:PORT for each gateway that listens on the network with a certificate from the cluster CA."""
    found = []
    for host in groups.get("replicad_gateways", ()):
        variables = hostvars[host]
        has_own_tls = variables.get("replicad_gateway_tls_certificate") or is_true(
            variables.get("replicad_gateway_plain_http")
        )
        if not has_own_tls and on_network(variables.get("replicad_gateway_listen_address", "::")):
            found.append(f"{_address(host, variables)}:{variables.get('replicad_gateway_port', GATEWAY_PORT)}")
    return found


def gateway_urls(groups: Groups, hostvars: HostVars, caller: str) -> dict[str, str]:
    """Return the URL at which the host ``caller`` reaches each gateway host, or "" for another host's loopback."""
    urls = {}
    for host in groups.get("replicad_gateways", ()):
        variables = hostvars[host]
        scheme = "http" if is_true(variables.get("replicad_gateway_plain_http")) else "https"
        listen = variables.get("replicad_gateway_listen_address", "::")
        address = _address(host, variables) if listen in ("0.0.0.0", "::") else bracketed(listen)  # noqa: S104
        port = variables.get("replicad_gateway_port", GATEWAY_PORT)
        urls[host] = f"{scheme}://{address}:{port}" if on_network(listen) or host == caller else ""
    return urls


def node_exporters(hosts: Sequence[str], hostvars: HostVars) -> list[str]:
    """Return HOST:PORT for the node exporter on each host."""
    return [f"{_address(host, hostvars[host])}:{NODE_EXPORTER_PORT}" for host in hosts]


def unreachable(addresses: Sequence[str]) -> list[str]:
    """Return the HOST:PORT addresses to which the controller cannot connect."""
    with ThreadPoolExecutor(max_workers=len(addresses) or 1) as pool:
        results = pool.map(_can_connect, addresses)
    return [address for address, is_reachable in zip(addresses, results, strict=True) if not is_reachable]


def _can_connect(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), timeout=CONNECT_TIMEOUT_S).close()
    except OSError:
        return False
    return True


def _address(host: str, variables: Variables) -> str:
    return bracketed(variables.get("replicad_address", variables.get("ansible_host", host)))


def current_nodes(fleet_dir: str | Path) -> list[str]:
    """Return the names of the nodes in the fleet directory, excluding removed ones."""
    return [name for name, record in fleet_nodes(fleet_dir).items() if record.get("stage") != "left"]


def removed_nodes(fleet_dir: str | Path) -> list[Json]:
    """Return the configuration's ``former_nodes`` section, which lists the removed nodes."""
    found = []
    for name, known in fleet_nodes(fleet_dir).items():
        if known.get("stage") == "left":
            last = {"public_key": known["public_key"], "until": known["left_at"]}
            found.append({"name": name, "keys": [last, *known.get("former_keys", [])]})
    return found


def parse_config(text: str) -> Json:
    """Return a node's configuration, or {} if it is missing, malformed or the package's example."""
    try:
        config = yaml.safe_load(text)
    except yaml.YAMLError:
        return {}
    if EXAMPLE in text or not isinstance(config, dict) or not isinstance(config.get("nodes"), list):
        return {}
    return config if all(isinstance(node, dict) and "name" in node for node in config["nodes"]) else {}


def node_names(text: str) -> list[str]:
    """Return the names of the nodes in a configuration file."""
    return [node["name"] for node in parse_config(text).get("nodes", [])]


def config_entries(peers_list: list[Peer]) -> list[Json]:
    """Return the configuration's ``nodes`` section, omitting default values."""
    entries = []
    for peer in peers_list:
        entry: Json = {key: peer[key] for key in ("name", "address", "mutual_address", "public_key")}
        if peer["former_keys"]:
            entry["former_keys"] = peer["former_keys"]
        if not peer["voter"]:
            entry["voter"] = False
        if peer["priority"] != PRIORITY:
            entry["priority"] = peer["priority"]
        entries.append(entry)
    return entries


def bracketed(host: str) -> str:
    """Format a host for use in HOST:PORT by enclosing an IPv6 address in brackets."""
    return f"[{host}]" if ":" in host and not host.startswith("[") else host


def on_network(host: str) -> bool:
    """Return whether a listen address is reachable from other hosts. An empty address is not."""
    try:
        return not ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host not in ("", "localhost")


def alternative_names(hosts: list[str]) -> list[str]:
    """Return subject alternative names without duplicates, as DNS:node-1 or IP:192.0.2.1."""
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


def firewall_hint(tables: list[Json], port: int) -> str:
    """Return troubleshooting advice for nodes that cannot connect, based on each host's `nft list table` output."""
    callers = {
        result["replicad_wait_host"]: re.findall(r"([0-9a-f.:]+) (?:timeout \S+ )?expires", result.get("stdout", ""))
        for result in tables
    }
    found = [f"on {host} from {', '.join(addresses)}" for host, addresses in callers.items() if addresses]
    if not found:
        return f"Check that the nodes can reach each other on port {port}, and see journalctl -u replicad on each host"
    return (
        f"replicad-firewall.service blocked traffic to port {port}: {'; '.join(found)}. If one of these addresses"
        " belongs to a node, add it to replicad_node_networks and run the same playbook again"
    )


def is_true(value: object) -> bool:
    return value if isinstance(value, bool) else str(value).lower() in ("true", "yes", "on", "1", "y", "t")


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {
            "peers": peers,
            "rolling_order": rolling_order,
            "growth_steps": growth_steps,
            "is_small_growth": is_small_growth,
            "leading_host": leading_host,
            "gateways": gateways,
            "gateway_urls": gateway_urls,
            "node_exporters": node_exporters,
            "unreachable": unreachable,
            "config_entries": config_entries,
            "node_names": node_names,
            "is_encrypted": is_encrypted,
            "current_nodes": current_nodes,
            "principal_fingerprint": principal_fingerprint,
            "id_key_fingerprint": id_key_fingerprint,
            "fleet_node": fleet_node,
            "removed_nodes": removed_nodes,
            "bracketed": bracketed,
            "on_network": on_network,
            "firewall_hint": firewall_hint,
            "alternative_names": alternative_names,
        }
