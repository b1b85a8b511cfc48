"""Filters that return why a playbook must not begin. Each problem has its remedy; [] means that there is none."""

from __future__ import annotations

import re
from difflib import get_close_matches
from pathlib import Path, PurePath

import yaml

from ..module_utils.cluster import Status
from ..module_utils.id_key import GATEWAY_ID_KEY, id_key_fingerprint
from .journals import JOURNAL_STREAM
from .nodes import node_names

TOKEN_KEYS = ("name", "roles", "token", "hash", "certificate", "expires", "rate", "rate_bytes", "streams")

# As in replicad/log/streams.py; the controller need not have that package.
MAX_STREAMS = 32
STREAM_NAME = "[a-z0-9._-]{1,64}"
STREAM_RULE = "1 to 64 characters of a-z 0-9 . _ -, other than replicad"


def inventory_problems(groups, peers, variables, worker=""):
    """Check the groups, and ``variables``: those of one host, without the prefix replicad_."""
    return [*_group_problems(groups, peers, variables["failover"], worker), *_variable_problems(variables)]


def _group_problems(groups, peers, failover, worker):
    masters, workers = groups.get("replicad_master", []), groups.get("replicad_workers", [])
    if len(masters) > 1 or (not masters and failover == "manual"):
        yield f"The inventory's replicad_master group must have one host. It has {_listed(masters) or 'none'}"
    if ungrouped := set(groups["replicad"]) - {*masters, *workers}:
        yield f"{_listed(ungrouped)} is in the group replicad but not in master or workers. Add it to one of them"
    if twice := set(masters) & set(workers):
        yield f"{_listed(twice)} is in both groups master and workers. Remove it from one of them"
    elif len({peer["name"] for peer in peers}) < len(peers):
        yield f"Two hosts have the same replicad_node. The names are {_listed(peer['name'] for peer in peers)}"
    if removed := {*masters, *workers} - {worker, *(peer["host"] for peer in peers)}:
        yield (
            f"{_listed(removed)} was removed from the cluster. Take it out of the inventory, or add it again with"
            " replicad.cluster.add_worker"
        )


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
    if not isinstance(given["tokens"], list) or not all(isinstance(entry, dict) for entry in given["tokens"]):
        yield "replicad_tokens must be a list of entries. To revoke the last token, write replicad_tokens: []"
        return
    if any(each != given["tokens_by_host"][0] for each in given["tokens_by_host"]):
        yield "replicad_tokens differs between the nodes. Set it only in the vars of the group replicad"
    for number, entry in enumerate(given["tokens"], 1):
        if problem := _entry_problem(entry):
            yield f"The entry {entry.get('name', number)} in replicad_tokens {problem}"


def _entry_problem(entry):
    """Return what is wrong with an entry of replicad_tokens, without its token; "" if nothing is."""
    roles, remedy = entry.get("roles"), "Create one with replicad-cli tokens create"
    if unknown := {str(key) for key in entry} - set(TOKEN_KEYS):  # a mistyped `expires` would last for ever
        return f"has the unknown key {_listed(key[:16] for key in unknown)}. Use {', '.join(TOKEN_KEYS)}"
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
    uses_streams = any(JOURNAL_STREAM in hostvars[host] for host in [*groups["replicad"], *senders])
    for host in senders:
        variables = hostvars[host]
        if JOURNAL_STREAM in variables:
            if not _is_stream(variables[JOURNAL_STREAM]):
                return [f"{JOURNAL_STREAM} of {host} is {variables[JOURNAL_STREAM]!r}. Use one name with {STREAM_RULE}"]
        elif mistyped := get_close_matches(JOURNAL_STREAM, list(variables), cutoff=0.9):
            return [f"{host} has the unknown variable {mistyped[0]}. Use {JOURNAL_STREAM}"]
        elif uses_streams:
            return [f"{host} lacks {JOURNAL_STREAM}, which other hosts have. Set it in the vars of the replicad_journals group"]
    return []


def new_settings(groups, hostvars):
    """Return which of "streams" and "reads" the inventory uses. Release 0.4 refuses a file with either."""
    settings = set()
    for host in groups["replicad"]:
        entries = hostvars[host].get("replicad_tokens") or []  # inventory_problems checks their form later
        if any(isinstance(entry, dict) and "streams" in entry for entry in entries):
            settings.add("streams")
        if "reads" in (hostvars[host].get("replicad_audit_events") or []):
            settings.add("reads")
    if any(JOURNAL_STREAM in hostvars[host] for host in groups.get("replicad_journals", [])):
        settings.add("streams")
    return sorted(settings)


def release_problems(settings, *, packages, statuses, node_hosts):
    """Check that no host has release 0.4, if it cannot work with the settings.

    A host that is down is no problem: it must not prevent the revocation of a token on the others.

    Args:
        settings: The result of new_settings.
        packages: For each host of a node or gateway in this run, the version of each installed package.
        statuses: Rows of `replicad-cli status`. They also show nodes outside of the run, or without a restart.
        node_hosts: The hosts of the nodes.
    """
    old = {row["node"] for row in statuses if row["reachable"] and row["version"].startswith("0.4.")}
    for host, versions in packages.items():
        # An old gateway puts no stream before the ids of a source, so the nodes would refuse its events.
        is_affected = host in node_hosts or "streams" in settings
        if is_affected and any(version.startswith("0.4.") for version in versions.values()):
            old.add(host)
    if not old:
        return []
    names = {"reads": "The audit event reads needs", "streams": "Streams need"}
    return [
        f"{names[setting]} release 0.5, but 0.4 is on {_listed(old)}. Run replicad.cluster.upgrade first"
        for setting in settings
    ]


def node_list_problems(peers, configured):
    """Check that a run keeps the names that the nodes have ``configured`` now: they define the majority."""
    names = [peer["name"] for peer in peers]
    for peer in peers:
        if peer["stage"]:
            return [
                f"{peer['name']} is {peer['stage']}: an earlier run was interrupted. Finish it first with replicad."
                f"cluster.{'add' if peer['stage'] == 'joining' else 'remove'}_worker -e worker={peer['host']}"
            ]
    if configured and sorted(configured) != sorted(names):
        return [
            f"The cluster has the nodes {_listed(configured)}, but the inventory has {_listed(names)}. Use"
            " replicad.cluster.add_worker or replicad.cluster.remove_worker to change the nodes"
        ]
    if not configured and not any(peer["role"] == "master" for peer in peers):
        return ["A new cluster needs one host in the inventory's replicad_master group: its node begins the log"]
    return []


def fleet_problems(hosts, fleet_dir):
    """Check that the fleet directory is that of the nodes. ``hosts`` has results of the module host_info."""
    trusted = _certificates("".join(each.get("ca", "") for each in hosts if node_names(each.get("config", ""))))
    file = Path(fleet_dir) / "ca.crt"
    if not trusted or (file.exists() and trusted & _certificates(file.read_text(encoding="utf-8"))):
        return []
    return [
        f"Nothing was changed: the nodes have a CA that is not in {file}. Restore this directory, or set"
        " replicad_fleet_dir to it. If it is lost, run deploy with -e replicad_new_fleet=true: all clients then need"
        " the new ca.crt, and the operator's token changes"
    ]


def _certificates(pem):
    return {"".join(each.split()) for each in re.findall("-----BEGIN CERTIFICATE-----([^-]+)", pem)}


def id_key_problems(hosts, key, *, file, may_change):
    """Check that a run does not add, replace or remove the id key by accident.

    Args:
        hosts: Results of the module host_info.
        key: The text of the key on the controller; "" without one.
        file: The file of that key.
        may_change: Whether the operator has asked to install this key.
    """
    remedy = f"Restore the file from your backup, or from {GATEWAY_ID_KEY} of a gateway"
    if key and not re.fullmatch("[0-9a-f]{64}", key):
        return [f"{file} is not an id key. {remedy}"]
    in_use = {host["gateway_id_key"] for host in hosts if host.get("gateway_id_key")}
    for host in hosts:
        if node_names(host.get("config", "")):
            in_use.add(yaml.safe_load(host["config"]).get("id_key_fingerprint", ""))
    others = in_use - {id_key_fingerprint(key)}
    if not others or (key and may_change):
        return []
    if not key:
        return [f"The cluster has the id key {_listed(others)}, but {file} is missing or empty. {remedy}"]
    return [
        f"{file} is not the id key that the cluster has now ({_listed(other or 'none' for other in others)}). With a"
        " new key, events that are sent again are stored twice. To install it, let the senders finish and stop them,"
        " and run replicad.cluster.deploy with -e replicad_new_id_key=true"
    ]


def worker_problems(groups, worker, *, change, reachable, failover):
    """Check the host that is added or removed (``change``), and the hosts that need a new configuration for it."""
    masters, hosts = groups.get("replicad_master", []), [*groups.get("replicad_master", []), *groups.get("replicad_workers", [])]
    if worker not in hosts:
        return [f"{worker or 'No host'} is not a node in the inventory. Give the host to {change}: -e worker=HOST"]
    if hosts == [worker]:
        return [f"{worker} is the only node in the inventory"]
    if worker in masters and change == "remove" and failover == "manual":
        return [f"{worker} is the master, because replicad_failover is manual. First swap its group with another host"]
    if missing := [host for host in hosts if host not in reachable and (change, host) != ("remove", worker)]:
        return [
            f"SSH does not reach {_listed(missing)}, and every node needs the new configuration. Start the host. If it"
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
            f"The inventory and the cluster also differ in {_listed(others)}. Add or remove that node first, with"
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
        return [f"A majority of the voters must be in sync both with and without {node}. {status}. Repair that first"]
    return []


def token_problems(peers, results):
    """Return a line for each node that has not got the tokens. ``results`` has the task's result for each host."""
    missed = []
    for peer in peers:
        result = results.get(peer["host"])
        if not result:
            missed.append(f"{peer['host']}: it was not part of this run")
        elif result.get("unreachable"):
            missed.append(f"{peer['host']}: SSH does not reach it")
        elif result.get("failed"):
            missed.append(f"{peer['host']}: {result.get('msg', 'the task failed')}")
    return missed


def _listed(names):
    return ", ".join(sorted(names))


class FilterModule:
    """Loaded by Ansible."""

    def filters(self):
        checks = (
            inventory_problems,
            journal_problems,
            new_settings,
            release_problems,
            node_list_problems,
            fleet_problems,
            id_key_problems,
            worker_problems,
            membership_problems,
            token_problems,
        )
        return {check.__name__: check for check in checks}
