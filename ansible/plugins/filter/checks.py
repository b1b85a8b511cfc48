"""Filters that return why a playbook must not begin. Each problem has its remedy; [] means that there is none."""

from __future__ import annotations

import re
from difflib import get_close_matches
from pathlib import PurePath

from ..module_utils.cluster import Status
from .journals import JOURNAL_STREAM
from .nodes import MASTER, WORKERS

TOKEN_KEYS = ("name", "roles", "token", "hash", "certificate", "expires", "rate", "rate_bytes", "streams")

# As in replicad/log/streams.py; the controller need not have that package.
MAX_STREAMS = 32
STREAM_NAME = "[a-z0-9._-]{1,64}"
STREAM_RULE = "1 to 64 characters of a-z 0-9 . _ -, other than replicad"


def group_problems(groups):
    """Check that every node is in the replicad group, and in exactly one of its two child groups."""
    nodes = set(groups.get("replicad", []))
    masters = set(groups.get(MASTER, []))
    workers = set(groups.get(WORKERS, []))
    ungrouped = nodes - masters - workers
    if ungrouped & {*groups.get("master", []), *groups.get("workers", [])}:
        return [
            "The inventory uses the group names of release 0.5. Rename master to replicad_master and workers to"
            " replicad_workers. Add the same prefix to the cluster's gateways, archivers, journals and scrapers groups,"
            " and to their files in group_vars"
        ]
    if ungrouped:
        return [f"{listed(ungrouped)} is in the replicad group but not in {MASTER} or {WORKERS}. Add it to one of them"]
    if not nodes or (masters | workers) - nodes:
        return [f"The inventory needs a replicad group whose children are {MASTER} and {WORKERS}"]
    if len(masters) > 1:
        return [f"The {MASTER} group must have one host. It has {listed(masters)}. Use one inventory per cluster"]
    if masters & workers:
        return [f"{listed(masters)} is in both groups {MASTER} and {WORKERS}. Remove it from one of them"]
    return []


def variable_problems(peers, variables):
    """Check the ``variables`` of one node, named without the replicad_ prefix."""
    problems = list(_variable_problems(variables))
    if variables["failover"] == "manual" and not any(peer["role"] == "master" for peer in peers):
        problems.append(f"With manual failover, the {MASTER} group must have one host. It has none")
    if len({peer["name"] for peer in peers}) < len(peers):
        problems.append(f"Two hosts have the same replicad_node: {listed(peer['name'] for peer in peers)}")
    return problems


def _variable_problems(given):
    fleet = PurePath(given["fleet_dir"])
    if not fleet.is_absolute():
        yield f"replicad_fleet_dir is {fleet}. Set an absolute path, for example one that begins with inventory_dir"
    # The operator's token would become a host name.
    if str(fleet.parent) in given["sources"] and not any(re.search(each, fleet.name) for each in given["ignored"]):
        yield (
            f"Ansible would read {fleet} as an inventory, because the inventory is the directory {fleet.parent}. Give"
            f" the file instead, such as -i {fleet.parent}/hosts.yml"
        )
    if not re.fullmatch("[a-z0-9][a-z0-9._-]{0,63}", given["node"]):
        yield f"replicad_node is {given['node']}. Use 1 to 64 characters of a-z 0-9 . _ -, the first a letter or digit"
    if bool(given["tls_certificate"]) != bool(given["tls_key"]):
        yield "Set both replicad_tls_certificate and replicad_tls_key, or neither"
    if int(given["tls_renew_days"]) >= int(given["tls_days"]):
        yield (
            f"replicad_tls_renew_days ({given['tls_renew_days']}) must be less than replicad_tls_days"
            f" ({given['tls_days']}). Otherwise every run renews all certificates"
        )
    if int(given["port"]) == int(given["mutual_port"]):
        yield f"replicad_port and replicad_mutual_port are both {given['port']}. Set two different ports"
    if given["firewall_has_metrics"] and not given["metrics_networks"]:
        yield "The firewall would block the metrics. Set replicad_metrics_networks to the addresses of Prometheus"


def principal_problems(tokens, tokens_by_host):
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


def _entry_problem(entry):
    """Return what is wrong with an entry of replicad_tokens, without its token; "" if nothing is."""
    roles, remedy = entry.get("roles"), "Create one with replicad-cli tokens create"
    if unknown := {str(key) for key in entry} - set(TOKEN_KEYS):  # a mistyped `expires` would last for ever
        return f"has the unknown key {listed(key[:16] for key in unknown)}. Use {', '.join(TOKEN_KEYS)}"
    if "name" not in entry or not isinstance(roles, list):
        return "needs a name, and a list of roles such as roles: [writer]"
    if entry["name"] == "operator":
        return "has a name that is reserved for the cluster's own token. Choose another name"
    if sum(key in entry for key in ("token", "hash", "certificate")) != 1:
        return f"needs exactly one of token, hash and certificate. {remedy}"
    if "token" in entry and len(str(entry["token"])) < 32:
        return f"has a token with fewer than 32 characters. {remedy}"
    if "hash" in entry and not re.fullmatch("sha256:[0-9a-f]{64}", str(entry["hash"])):
        return f"has a hash that is not sha256: and 64 hex digits. {remedy}"
    if "streams" in entry:
        return _streams_problem(entry["streams"], roles)
    return ""


def _streams_problem(streams, roles):
    """Return what is wrong with the streams of an entry; "" if nothing is. An empty value must not mean all records."""
    if not isinstance(streams, list) or not 1 <= len(streams) <= MAX_STREAMS:
        return f"needs a list of 1 to {MAX_STREAMS} streams, such as streams: [billing]"
    for stream in streams:
        if not _is_stream(stream, form=rf"{STREAM_NAME}(\.\*)?"):
            return f"has the invalid stream {stream!r}. Use a text with {STREAM_RULE}, or NAME.* for all below a name"
    if any(role not in ("reader", "writer") for role in roles):
        return "has streams, which limit only the roles reader and writer. Give other roles a token of their own"
    return ""


def _is_stream(value, *, form=STREAM_NAME):
    return isinstance(value, str) and value != "replicad" and bool(re.fullmatch(form, value))


def journal_problems(groups, hostvars):
    """Check the streams of the hosts that send their journals. A host without one may write to all streams."""
    senders = groups.get("replicad_journals", [])
    # The nodes count too: a sender does not see a variable that is set for the group replicad.
    uses_streams = any(JOURNAL_STREAM in hostvars[host] for host in [*groups.get("replicad", []), *senders])
    for host in senders:
        variables = hostvars[host]
        if JOURNAL_STREAM in variables:
            if not _is_stream(variables[JOURNAL_STREAM]):
                return [f"{JOURNAL_STREAM} of {host} is {variables[JOURNAL_STREAM]!r}. Use one name with {STREAM_RULE}"]
        elif mistyped := get_close_matches(JOURNAL_STREAM, list(variables), cutoff=0.9):
            return [f"{host} has the unknown variable {mistyped[0]}. Use {JOURNAL_STREAM}"]
        elif uses_streams:
            return [f"{host} lacks {JOURNAL_STREAM}, which other hosts have. Set it for the replicad_journals group"]
    return []


def worker_problems(groups, worker, *, change, reachable, failover):
    """Check the host that is added or removed (``change``), and the hosts that need a new configuration for it."""
    masters = groups.get(MASTER, [])
    hosts = [*masters, *groups.get(WORKERS, [])]
    if worker not in hosts:
        return [f"{worker or 'No host'} is not a node in the inventory. Give the host to {change}: -e worker=HOST"]
    if hosts == [worker]:
        return [f"{worker} is the only node in the inventory"]
    if worker in masters and change == "remove" and failover == "manual":
        return [f"{worker} is the master, because replicad_failover is manual. First swap its group with another host"]
    if missing := [host for host in hosts if host not in reachable and (change, host) != ("remove", worker)]:
        return [
            f"SSH does not reach {listed(missing)}, and every node needs the new configuration. Start the host. If it"
            f" is permanently lost, first run replicad.cluster.remove_worker -e worker={missing[0]}"
        ]
    return []


def membership_problems(peers, node, *, change, configured, info, anyway):
    """Check that the cluster can take the ``change`` now. ``info`` is the result of the module cluster_info."""
    if not configured:
        return ["The other hosts have no configuration of a cluster. Run replicad.cluster.deploy first"]
    status = Status(info["nodes"], info["error"])
    # Only one node may change at a time, so that an interrupted run can be finished.
    if others := (set(configured) ^ {peer["name"] for peer in peers}) - {node}:
        return [
            f"The inventory and the cluster also differ in {listed(others)}. Add or remove that node first, with"
            " replicad.cluster.add_worker or replicad.cluster.remove_worker"
        ]
    if not status.has_master:
        return [f"There is no open master. {status}. Run replicad.cluster.status for details"]
    if change == "add" and status.behind and not (anyway or node in status.voters):
        return [
            f"Every node must be restarted, so all voters must be in sync. {status}. Repair the node, or remove a lost"
            " one with replicad.cluster.remove_worker. If posts may wait, add -e replicad_roll_anyway=true"
        ]
    # The node's vote counts until the new list of voters is in force. After an earlier run, it may be gone.
    if change == "remove" and status.of(node) and not status.of(node).get("can_remove"):
        return [
            f"A majority of the voters must be in sync both with and without {node}. {status}. Start the missing nodes."
            " If they are lost for good, see docs/operate/failover.md"
        ]
    return []


def token_problems(peers, results, unlisted=()):
    """Return a line for each node that missed the tokens, given each host's task result and the unlisted nodes."""
    missed = [f"{name}: it is a node of the cluster, but missing from this inventory" for name in unlisted]
    for peer in peers:
        result = results.get(peer["host"])
        if not result:
            missed.append(f"{peer['host']}: it was not part of this run")
        elif result.get("unreachable") or result.get("skipped"):
            missed.append(f"{peer['host']}: SSH does not reach it")
        elif result.get("failed"):
            missed.append(f"{peer['host']}: {result.get('msg', 'the task failed')}")
    return missed


def listed(names):
    """Return the names for a message, sorted and separated by commas."""
    return ", ".join(sorted(names))


class FilterModule:
    """Loaded by Ansible."""

    def filters(self):
        checks = (
            group_problems,
            variable_problems,
            principal_problems,
            journal_problems,
            worker_problems,
            membership_problems,
            token_problems,
        )
        return {check.__name__: check for check in checks}
