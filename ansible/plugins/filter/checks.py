"""Filters that check a playbook's preconditions. Each returns a list of problems, including their remedies."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from difflib import get_close_matches
from pathlib import PurePath

from ..module_utils.cluster import Status
from ..module_utils.shapes import Groups, HostVars, Json, Peer, Variables
from .journals import JOURNAL_STREAM, is_unrestricted
from .nodes import MASTER, WORKERS

TOKEN_KEYS = (
    "name",
    "roles",
    "token",
    "hash",
    "certificate",
    "jwt",
    "expires",
    "rate",
    "rate_bytes",
    "burst",
    "unrestrained",
    "intermittent",
    "former_names",
    "streams",
)

# Copied from replicad/log/streams.py, because replicad may not be installed on the controller.
MAX_STREAMS = 32
STREAM_NAME = "[a-z0-9._-]{1,64}"
STREAM_RULE = "1 to 64 characters from a-z 0-9 . _ - (replicad is reserved)"


def group_problems(groups: Groups) -> list[str]:
    """Check that every node is in the replicad group, and in exactly one of its two child groups."""
    nodes = set(groups.get("replicad", []))
    masters = set(groups.get(MASTER, []))
    workers = set(groups.get(WORKERS, []))
    ungrouped = nodes - masters - workers
    if ungrouped:
        return [f"{listed(ungrouped)} is in the replicad group but not in {MASTER} or {WORKERS}. Add it to one of them"]
    if not nodes and not masters and not workers:
        return ["The inventory has no replicad group. Create hosts.yml as shown in the README, or select one with -i"]
    if (masters | workers) - nodes:
        return [f"The inventory needs a replicad group whose children are {MASTER} and {WORKERS}"]
    if len(masters) > 1:
        return [f"The {MASTER} group must contain one host, not {listed(masters)}. Use one inventory per cluster"]
    if masters & workers:
        return [f"{listed(masters)} is in both {MASTER} and {WORKERS}. Remove it from one of the groups"]
    return []


def variable_problems(peers: list[Peer], variables: Variables) -> list[str]:
    """Check the ``variables`` of one node, named without the replicad_ prefix."""
    problems = list(_variable_problems(variables))
    if variables["failover"] == "manual" and not any(peer["role"] == "master" for peer in peers):
        problems.append(f"With manual failover, the {MASTER} group must contain one host, but it is empty")
    if len({peer["name"] for peer in peers}) < len(peers):
        problems.append(f"Two hosts have the same replicad_node: {listed(peer['name'] for peer in peers)}")
    return problems


def _variable_problems(variables: Variables) -> Iterator[str]:
    fleet = PurePath(variables["fleet_dir"])
    if not fleet.is_absolute():
        yield f"replicad_fleet_dir ({fleet}) is relative. Set an absolute path, for example based on inventory_dir"
    if variables["seed"] not in ("auto", "always", "never"):
        yield f"replicad_seed ({variables['seed']}) is invalid. Use auto, always or never"
    # Ansible would parse the operator token as a host name.
    if str(fleet.parent) in variables["sources"] and not any(
        re.search(each, fleet.name) for each in variables["ignored"]
    ):
        yield (
            f"Ansible would read {fleet} as an inventory, because the inventory is the directory {fleet.parent}. Pass"
            f" the file instead, such as -i {fleet.parent}/hosts.yml"
        )
    if not re.fullmatch("[a-z0-9][a-z0-9._-]{0,63}", variables["node"]):
        yield (
            f"replicad_node ({variables['node']}) is invalid. Use 1 to 64 characters from a-z 0-9 . _ -, starting with"
            " a letter or digit"
        )
    if bool(variables["tls_certificate"]) != bool(variables["tls_key"]):
        yield "Set both replicad_tls_certificate and replicad_tls_key, or neither"
    if not str(variables["tls_days"]).isdigit():
        yield f"replicad_tls_days ({variables['tls_days']}) is invalid. Use a number, or 0 for as long as the CA"
    if int(variables["port"]) == int(variables["mutual_port"]):
        yield f"replicad_port and replicad_mutual_port are both {variables['port']}. Set two different ports"
    if variables["firewall_has_metrics"] and not variables["metrics_networks"]:
        yield "The firewall would block the metrics port. Set replicad_metrics_networks to your Prometheus addresses"


def principal_problems(tokens: object, tokens_by_host: list[object]) -> list[str]:
    """Check one node's replicad_tokens, and that the inventory sets the same value for all nodes."""
    if not isinstance(tokens, list) or not all(isinstance(entry, dict) for entry in tokens):
        return ["replicad_tokens must be a list of entries. To revoke the last token, write replicad_tokens: []"]
    if any(other != tokens_by_host[0] for other in tokens_by_host):
        return ["replicad_tokens differs between the nodes. Set it only in the vars of the replicad group"]
    return [
        f"The entry {entry.get('name', number)} in replicad_tokens {problem}"
        for number, entry in enumerate(tokens, 1)
        if (problem := _entry_problem(entry))
    ]


def _entry_problem(entry: Json) -> str:
    """Return the problem with a replicad_tokens entry, or "". The message never includes the token."""
    roles, remedy = entry.get("roles"), "Create one with replicad-cli tokens create"
    # With a misspelled `expires`, the token would never expire.
    if unknown := {str(key) for key in entry} - set(TOKEN_KEYS):
        return f"has an unknown key {listed(key[:16] for key in unknown)}. Use {', '.join(TOKEN_KEYS)}"
    if "name" not in entry or not isinstance(roles, list):
        return "needs a name, and a list of roles such as roles: [writer]"
    if entry["name"] == "operator":
        return "uses a name that is reserved for the generated operator token. Choose another name"
    if sum(key in entry for key in ("token", "hash", "certificate", "jwt")) != 1:
        return f"needs exactly one of token, hash, certificate and jwt. {remedy}"
    if "token" in entry and len(str(entry["token"])) < 32:
        return f"has a token with fewer than 32 characters. {remedy}"
    if "hash" in entry and not re.fullmatch("sha256:[0-9a-f]{64}", str(entry["hash"])):
        return f"has an invalid hash (expected sha256: followed by 64 hex digits). {remedy}"
    if "streams" in entry:
        return _streams_problem(entry["streams"], roles)
    return ""


def _streams_problem(streams: object, roles: list[object]) -> str:
    """Return the problem with an entry's streams, or "". An empty value must not grant access to all records."""
    if not isinstance(streams, list) or not 1 <= len(streams) <= MAX_STREAMS:
        return f"needs a list of 1 to {MAX_STREAMS} streams, such as streams: [billing]"
    for stream in streams:
        if not is_stream(stream, form=rf"{STREAM_NAME}(\.\*)?"):
            return f"has an invalid stream {stream!r}. Use a string of {STREAM_RULE}, or NAME.* for streams under NAME"
    if any(role not in ("reader", "writer") for role in roles):
        return "sets streams, which apply only to the reader and writer roles. Use a separate token for other roles"
    return ""


def is_stream(value: object, *, form: str = STREAM_NAME) -> bool:
    """Return whether the value is a stream name that clients may use."""
    return isinstance(value, str) and value != "replicad" and bool(re.fullmatch(form, value))


def journal_problems(groups: Groups, hostvars: HostVars) -> list[str]:
    """Check each journal host's stream setting, because a mistake would send its entries to the wrong readers."""
    senders = groups.get("replicad_journals", [])
    # Include the nodes to catch a variable that was set on the replicad group, where other hosts cannot see it.
    uses_streams = any(JOURNAL_STREAM in hostvars[host] for host in [*groups.get("replicad", []), *senders])
    for host in senders:
        variables = hostvars[host]
        if JOURNAL_STREAM in variables:
            if not (is_stream(variables[JOURNAL_STREAM]) or is_unrestricted(variables[JOURNAL_STREAM])):
                return [f"{JOURNAL_STREAM} on {host} is {variables[JOURNAL_STREAM]!r}. Use one name of {STREAM_RULE}"]
        elif mistyped := get_close_matches(JOURNAL_STREAM, list(variables), cutoff=0.9):
            return [f"{host} has an unknown variable {mistyped[0]}. Use {JOURNAL_STREAM}"]
        elif uses_streams:
            return [f"{JOURNAL_STREAM} is set for other hosts, but not {host}. Set it for the replicad_journals group"]
    return []


def worker_problems(groups: Groups, worker: str, *, reachable: list[str], failover: str) -> list[str]:
    """Check that ``worker`` can be removed, and that the hosts to reconfigure are reachable."""
    masters = groups.get(MASTER, [])
    hosts = [*masters, *groups.get(WORKERS, [])]
    if worker not in hosts:
        problem = f"{worker} is not a node in the inventory" if worker else "The worker variable is not set"
        return [f"{problem}. Specify the host to remove with -e worker=HOST"]
    if hosts == [worker]:
        return [f"{worker} is the only node in the inventory"]
    if worker in masters and failover == "manual":
        return [f"{worker} is the master, and replicad_failover is manual. First swap its group with another host's"]
    if missing := [host for host in hosts if host not in reachable and host != worker]:
        return [
            f"Cannot reach {listed(missing)} over SSH, but every node needs the new configuration. Start the host. If"
            " it is permanently lost, first replace it with replicad.cluster.recover, or run"
            f" replicad.cluster.remove_worker -e worker={missing[0]}"
        ]
    return []


def removal_problems(peers: list[Peer], node: str, *, configured: list[str], info: Json) -> list[str]:
    """Check that the cluster can do without ``node``. ``info`` is the cluster_info module's result."""
    if not configured:
        return [
            "No cluster is configured on one of the other hosts. Run replicad.cluster.deploy first, or"
            " replicad.cluster.recover if it replaces a lost host"
        ]
    status = Status(info["nodes"], info["error"])
    # Only one node may change at a time, so that an interrupted run can be finished.
    if others := (set(configured) ^ {peer["name"] for peer in peers}) - {node}:
        return [
            f"The inventory and the cluster also differ in {listed(others)}. Until {node} has been removed, list"
            f" exactly these nodes in the inventory: {listed({*configured, node})}"
        ]
    if not status.has_master:
        return [_no_master(status)]
    # The node's vote counts until the new voter list takes effect. An earlier run may already have removed the node.
    if status.of(node) and not status.of(node).get("can_remove"):
        return [
            f"A majority of the voters must be in sync both with and without {node}. {status}. Start the missing nodes."
            " If they are permanently lost, run replicad.cluster.recover"
        ]
    return []


def growth_problems(info: Json, node: str, *, anyway: bool) -> list[str]:
    """Check that the cluster is ready to add ``node``. ``info`` is the cluster_info module's result."""
    status = Status(info["nodes"], info["error"])
    if not status.has_master:
        return [_no_master(status)]
    if status.behind and not (anyway or node in status.voters):
        return [
            f"Every node must be restarted, so all voters must be in sync. {status}. Repair the node, or remove a lost"
            " one with replicad.cluster.remove_worker. To accept delayed posts, add -e replicad_roll_anyway=true"
        ]
    return []


def _no_master(status: Status) -> str:
    return f"There is no active master. {status}. If most nodes are lost, run replicad.cluster.recover"


def token_problems(peers: list[Peer], results: Mapping[str, Json], unlisted: Iterable[str] = ()) -> list[str]:
    """Return one line per node whose tokens were not updated, based on the task results and the unlisted nodes."""
    missed = [f"{name}: belongs to the cluster, but is missing from this inventory" for name in unlisted]
    for peer in peers:
        result = results.get(peer["host"])
        if not result:
            missed.append(f"{peer['host']}: not included in this run")
        elif result.get("unreachable") or result.get("skipped"):
            missed.append(f"{peer['host']}: unreachable over SSH")
        elif result.get("failed"):
            missed.append(f"{peer['host']}: {result.get('msg', 'the task failed')}")
    return missed


def listed(names: Iterable[str]) -> str:
    """Format names as a sorted, comma-separated list."""
    return ", ".join(sorted(names))


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        checks = (
            group_problems,
            variable_problems,
            principal_problems,
            journal_problems,
            worker_problems,
            removal_problems,
            growth_problems,
            token_problems,
        )
        return {check.__name__: check for check in checks}
