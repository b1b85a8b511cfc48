"""The rules of the preflight check. Each takes a Site and yields its problems, each with a remedy or an override."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from ..filter.checks import listed
from ..filter.journals import journal_name
from ..filter.nodes import parse_config, unreachable
from ..module_utils.credentials import bundle_fingerprint, ca_fingerprints, erasure_fingerprint
from ..module_utils.data_dir import UNKNOWN_LOG
from ..module_utils.erasures import OLD_FILE
from ..module_utils.host import OLDEST_RELEASE, PREVIOUS_RELEASE, is_supported, version_numbers
from ..module_utils.id_key import GATEWAY_ID_KEY, id_key_fingerprint
from ..module_utils.shapes import Json
from . import erasure_key, fleet
from .site import AUDITOR, Site, is_generated
from .tls_keys import keys_in_use
from .variables import has_prefix, unknown_groups, unknown_variables

GUIDE = "docs/operate/fleet.md"
OWN_VARIABLE = "If the variable is your own, list it in replicad_own_variables"
SEPARATE = (
    "Each cluster needs its own fleet directory, not a copy: set replicad_fleet_dir to this cluster's directory or to"
    " a new one"
)


def wrong_cluster(site: Site) -> Iterator[str]:
    """The fleet directory and the hosts in the run must belong to the inventory's cluster."""
    name = site.settings.cluster
    recorded = site.record.get("cluster", name)
    if site.node_records and recorded != name:
        yield f"The fleet directory {site.directory} belongs to cluster {recorded}, not {name}. {SEPARATE}"
    elif foreign := [host for host in site.in_run if site.is_foreign(host)]:
        names = {str(site.configs[host].get("cluster")) for host in foreign}
        yield (
            f"The cluster on {listed(foreign)} (named {listed(names)}) is not cluster {name} of {site.directory}."
            " Correct replicad_fleet_dir, replicad_cluster or the addresses, or exclude these hosts with --limit. To"
            " reuse a host, first decommission and purge it with its own inventory"
        )
    elif site.node_records and not site.record and not site.settings.new_fleet:
        yield (
            f"{site.directory / fleet.CLUSTER_FILE} is missing. Restore it. To rebuild the file from the nodes, add"
            " -e replicad_new_fleet=true"
        )
    elif site.record and site.node_records and not site.settings.new_hosts:
        yield from _other_hosts(site)
    elif site.configured and not site.node_records and not site.settings.new_fleet:
        yield (
            f"The cluster is already deployed, but {site.directory} is not its fleet directory. Restore the directory,"
            " or set replicad_fleet_dir. If it is lost, add -e replicad_new_fleet=true to generate a new CA and new"
            f" tokens; see {GUIDE}"
        )


def _recorded_addresses(site: Site) -> set[str]:
    return {
        address
        for name, address in site.record.get("addresses", {}).items()
        if site.node_records.get(name, {}).get("stage") != "left"
    }


def _other_hosts(site: Site) -> Iterator[str]:
    """Empty hosts have no keys to compare, and cloned ones have the same keys, so the addresses must match too."""
    known = _recorded_addresses(site)
    if not any(node["address"] in known for node in site.nodes.values()):
        yield (
            f"The fleet directory {site.directory} belongs to the cluster on {listed(known)}. {SEPARATE}. If that"
            " same cluster has moved to this inventory's addresses, add -e replicad_new_hosts=true"
        )


def mixed_fleet_directories(site: Site) -> Iterator[str]:
    """A dedicated gateway does not see the replicad group's variables, and could get another cluster's secrets."""
    directories = {}
    groups = ("gateways", "archivers", "auditors")
    clients = [host for group in groups for host in site.group(group) if host in site.in_run]
    for host in (*site.nodes, *clients):
        variables = site.hostvars[host]
        directories[Path(variables.get("replicad_fleet_dir", f"{variables.get('inventory_dir')}/fleet"))] = host
    if len(directories) > 1:
        uses = listed(f"{host} uses {directory}" for directory, host in directories.items())
        yield f"The hosts use different fleet directories: {uses}. Set replicad_fleet_dir in the vars of the all group"


def _stale(site: Site, what: str) -> str:
    return (
        f"{site.directory} is out of date: it does not contain {what}. Get the current copy, for example with git pull."
        f" If there is none, add -e replicad_new_fleet=true to make this copy authoritative; see {GUIDE}"
    )


def _reinstating(site: Site, names: Iterable[str]) -> str:
    """Return the option that reinstates these names and the run's own, which a second -e would replace."""
    return f"-e replicad_reinstate={','.join(sorted({*site.settings.reinstate, *names}))}"


def stale_tokens(site: Site) -> Iterator[str]:
    """The nodes must not use a generated token that this copy of the fleet directory has never held."""
    if site.settings.new_fleet:
        return
    # A token that another node has revoked only shows that a node missed the rotation.
    known = site.known_secrets() | site.revoked
    names = {name for key, name in site.installed_principals.items() if is_generated(name) and key not in known}
    if names:
        yield _stale(site, f"the current token of {listed(names)}")


def revoked_tokens(site: Site) -> Iterator[str]:
    """A revoked token must not become valid again by accident."""
    names = {name for key, name in site.wanted_principals().items() if key in site.revoked}
    if names - set(site.settings.reinstate):
        yield (
            f"This run would reinstate the revoked token of {listed(names)}. Update the inventory and {site.directory},"
            " or delete the token's entry or file. To make it valid again, add"
            f" {_reinstating(site, names)}"
        )


def missing_tokens(site: Site, generated: set[str]) -> Iterator[str]:
    """A missing file must not revoke a token. ``generated`` names the principals whose files this run creates."""
    in_use = set() if site.settings.new_fleet else set(site.installed_principals.values())
    missing = [name for name, path in site.token_files.items() if name in in_use and not path.exists()]
    if names := set(missing) - generated:
        playbooks = {"auditors" if name == AUDITOR else "deploy" for name in missing if name != "operator"}
        revoke = "run replicad.cluster.tokens -e replicad_new_fleet=true"
        if len(playbooks) > 1:  # no single playbook can deliver all of the new tokens
            remedy = f"To replace them, {revoke}, then {', then '.join(sorted(playbooks))}"
        else:
            remedy = (
                f"To replace them, run replicad.cluster.{listed(playbooks) or 'tokens'}. To only revoke them, {revoke}"
            )
        yield (
            f"This run would revoke {listed(names)}, because token files are missing from {site.directory}. Restore the"
            f" files if that is a mistake. {remedy}"
        )


def stale_ca(site: Site) -> Iterator[str]:
    """The fleet directory must have seen the latest stage of every CA rotation."""
    if site.revoked & set(ca_fingerprints(site.wanted_ca)) and "ca.crt" not in site.settings.reinstate:
        yield (
            f"Deploying would reinstate a CA that was removed. Update {site.directory} (with your own PKI,"
            " replicad_pki_ca_certificate). If the current CA is lost, delete the ca* files and add"
            f" -e replicad_new_fleet=true. To trust the old CA again, also add {_reinstating(site, ['ca.crt'])}"
        )
    elif site.installed_cas() and not site.settings.new_fleet:
        bundles = {bundle_fingerprint(survey["ca"]) for survey in site.configured.values()} - {""}
        has_common_ca = site.installed_cas() & set(ca_fingerprints(site.fleet_ca + site.wanted_ca))
        if bundles - site.known_secrets() or not has_common_ca:
            yield _stale(site, "the nodes' current CA bundle")


def revoked_hosts(site: Site) -> Iterator[str]:
    """An outdated inventory must not give a replaced host a new certificate."""
    revoked = site.tls_keys.revoked
    hosts = [host for host, survey in site.configured.items() if host in site.in_run and keys_in_use(survey) & revoked]
    if set(hosts) - set(site.settings.reinstate):
        yield (
            f"The TLS key on {listed(hosts)} has been revoked. If the host was replaced, shut it down and correct its"
            " address in the inventory. If it is the right host, for example restored from a snapshot, issue a new key"
            f" by running deploy or restore with {_reinstating(site, hosts)}"
        )


def irrevocable_key(site: Site) -> Iterator[str]:
    """A removed or lost host's key can be revoked only if it is known, and no other node needs it."""
    for host in (site.worker, *site.lost):
        node = site.nodes.get(host)
        if node is None or node["stage"] == "left" or host in site.recovery["lost"]:
            continue
        keys = site.tls_keys.of(node["name"])
        if not keys:
            yield (
                f"The TLS key of {host} is not recorded in {site.directory}, so it cannot be revoked. If the old"
                " host could come back, replace the CA with replicad.cluster.rotate_certs"
            )
        elif keys & site.tls_keys.of_others(node["name"]):
            yield f"The TLS key of {host} stays valid until you give new keys to the other nodes that use it"


def newer_node_records(site: Site) -> dict[str, Json]:
    """Return the node records in the deployed configurations whose keys or end offsets are missing from the fleet."""
    records = site.node_records | fleet.records_of({"former_nodes": site.settings.former_nodes})
    newer: dict[str, Json] = {}
    for host in site.configured:
        for name, record in fleet.records_of(site.configs[host]).items():
            current = newer.get(name) or records.get(name, {})
            known = fleet.key_limits({name: current})
            # The key of a returning node becomes valid again in the fleet directory first.
            is_returning = current.get("stage") == "joining"
            for key, until in fleet.key_limits({name: record}).items():
                if key not in known or (until is not None and known[key] is None and not is_returning):
                    newer[name] = record
    return newer


def stale_signing_keys(site: Site) -> Iterator[str]:
    """A run must not drop a public key, or make a retired key valid again."""
    if not site.settings.new_fleet and (names := newer_node_records(site)):
        yield _stale(site, f"the current state of the signing keys of {listed(names)}")


def changed_erasure_keys(site: Site) -> Iterator[str]:
    """An erasure key is dropped or reinstated only on request.

    Keys are never recovered from the hosts, because a compromised host could then add its own.
    """
    for name in ("erasure_keys", "revoked_erasure_keys"):
        for number, key in enumerate(getattr(site.settings, name), start=1):
            if not erasure_key.is_public_key(key):  # not quoted, because it may be a private key
                yield (
                    f"Entry {number} of replicad_{name} is not a public erasure key. Copy the line that"
                    " `replicad-cli keys show FILE` prints"
                )
                return
    wanted = site.wanted_erasure_keys
    if dropped := site.installed_erasure_keys - {*wanted, *site.settings.revoked_erasure_keys}:
        yield (
            f"The cluster trusts the erasure key {listed(dropped)}, which is in neither the inventory nor"
            f" {site.directory}. Get the current copies, for example with git pull. If there are none, add the key to"
            " replicad_erasure_keys if you know that it is yours, or else to replicad_revoked_erasure_keys"
        )
    for key in wanted:
        if erasure_fingerprint(key) in site.revoked and key not in site.settings.reinstate:
            yield (
                f"This run would reinstate the revoked erasure key {key}. Update the inventory and {site.directory}, or"
                f" add the key to replicad_revoked_erasure_keys. To trust it again, add {_reinstating(site, [key])}"
            )


def early_retention(site: Site) -> Iterator[str]:
    """The nodes are configured first, and retention cannot wait for an archiver whose consumer does not exist yet."""
    archivers = [host for host in site.group("archivers") if host in site.reached]
    new_archivers = [host for host in archivers if not site.reached[host]["client_addresses"].get("archivers")]
    for host, survey in site.configured.items():
        retention = site.hostvars[host].get("replicad_retention") or {}
        is_enabled_now = retention and not site.configs[host].get("retention")
        if new_archivers and survey["log_id"] and is_enabled_now and "wait_for" not in retention:
            yield (
                f"This run would enable retention before it sets up the archiver on {listed(new_archivers)}, so old"
                " records could be deleted unarchived. Run deploy without replicad_retention first, or list the"
                " archiver's consumer in its wait_for"
            )
            return


def undone_erasures(site: Site) -> Iterator[str]:
    """A restore needs the saved orders and their keys, or the content that was erased after the backup returns."""
    file = site.directory / erasure_key.ORDERS_FILE
    signers = erasure_key.signers_by_order(site.text(file))
    trusted = {key.partition("+")[2].partition("+")[0] for key in site.wanted_erasure_keys}
    if file.exists() and not signers:
        yield f"{file} contains no erasure orders. Put back the file that replicad-cli erase saved, or delete it"
    elif site.settings.restore_without_orders:
        return
    elif trusted and not signers:
        yield (
            f"The cluster has erasure keys, but {file} is missing, so the restore would undo any newer erasure. Put"
            " back that file, or concatenate the files in the archive's _erasures/CLUSTER directory. If there are no"
            " orders, add -e replicad_restore_without_orders=true"
        )
    elif untrusted := [key_ids for key_ids in signers.values() if not key_ids & trusted]:
        yield (
            f"None of the cluster's erasure keys has signed {len(untrusted)} of the orders in {file}, so the erased"
            " content would return. Add their public key to replicad_erasure_keys. If they are not yours, add"
            " -e replicad_restore_without_orders=true"
        )


def unsigned_orders(site: Site) -> Iterator[str]:
    """The orders of release 0.6 have no effect until they are signed."""
    places = [host for host, survey in site.configured.items() if any(survey["order_files"].values())]
    file = site.directory / OLD_FILE
    if file.exists() and file.stat().st_size:
        places.append("the controller")
    if places:
        yield (
            f"{OLD_FILE} on {listed(places)} contains erasure orders from release 0.6. Until they are signed, a new"
            " node or archiver cannot copy the log, and a restore does not apply them. Sign them and then delete the"
            ' files, as described under "Upgrade from 0.6" in docs/operate/erasure.md'
        )


def changed_id_key(site: Site) -> Iterator[str]:
    """Event IDs depend on the ID key, so it is added, replaced or removed only on request."""
    file = site.directory / "id.key"
    key = site.text(file)
    remedy = f"Restore it from the current fleet directory, or from {GATEWAY_ID_KEY} on a gateway"
    if file.exists() and not re.fullmatch("[0-9a-f]{64}", key):
        yield f"{file} is not an ID key. {remedy}"
        return
    in_use = {site.reached[host]["gateway_id_key"] for host in site.group("gateways") if host in site.reached} - {""}
    in_use |= {site.configs[host].get("id_key_fingerprint", "") for host in site.configured}
    if in_use - {id_key_fingerprint(key)} and not site.settings.new_id_key:
        yield (
            f"{file} {'is not the ID key that the cluster uses' if key else 'is missing'}. {remedy}. To switch to a new"
            " key, stop the senders (resent events would be stored twice), and run replicad.cluster.deploy"
            " -e replicad_new_id_key=true"
        )


def foreign_clients(site: Site) -> Iterator[str]:
    """A client service, such as a gateway, serves one cluster, so a second inventory must not take it over."""
    known = site.known_secrets() | site.revoked | set(site.installed_principals)
    known |= {bundle_fingerprint(survey["ca"]) for survey in site.configured.values()}
    for host in site.in_run:
        for group, fingerprint in site.reached.get(host, {}).get("clients", {}).items():
            if host in site.group(group) and fingerprint not in known and not site.settings.new_fleet:
                yield (
                    f"{host} in replicad_{group} uses credentials that are not from {site.directory}, so it may serve"
                    " another cluster. Remove it from the group, or add -e replicad_new_fleet=true to take it over"
                )


def moved_clients(site: Site) -> Iterator[str]:
    """After a restore to new hosts, an outdated inventory must not point the clients back to a surviving old node."""
    known = site.known_addresses()
    for host in site.in_run:
        for group, addresses in site.reached.get(host, {}).get("client_addresses", {}).items():
            if host in site.group(group) and known.isdisjoint(addresses) and not site.settings.new_fleet:
                yield _stale(site, f"the nodes that {host} uses ({listed(addresses)})")


def misplaced_auditors(site: Site) -> Iterator[str]:
    """An auditor host is useful only if root on the nodes cannot change its saved checkpoint."""
    if not site.group("auditors"):
        yield f"The replicad_auditors group is empty. Add a host that is not a node; see {GUIDE}"
    for host in site.group("auditors"):
        # The configuration reveals a node that the inventory lists under a second name.
        config = parse_config(site.reached.get(host, {}).get("config", ""))
        if host in site.nodes or config in site.configs.values():
            yield (
                f"{host} is a node, so anyone who can rewrite the log could also replace its saved checkpoint. Put"
                " another host in replicad_auditors"
            )


def undeployed_cluster(site: Site) -> Iterator[str]:
    """An auditor host needs a log to check."""
    if site.is_new:
        yield "The cluster has not been deployed. Run replicad.cluster.deploy first"


def expected_log(site: Site) -> str:
    """Return the ID of the log that the nodes should store, "" if none has been started, or UNKNOWN_LOG."""
    log_id: str = site.record.get("log_id", "" if site.is_new else UNKNOWN_LOG)
    return log_id


def wrong_log(site: Site) -> Iterator[str]:
    """Empty data directories are more likely to be unmounted disks than a request for a new log."""
    expected = expected_log(site)
    if not expected or not site.members or site.settings.new_log:
        return
    if not site.log_ids:
        yield (
            f"The cluster's log is not on any reachable node ({listed(site.members)}). Check that the data disks are"
            " mounted and that replicad_data_dir is correct. If the log is lost, run replicad.cluster.restore. To start"
            " over with an empty log and the same secrets, add -e replicad_new_log=true"
        )
    elif expected != UNKNOWN_LOG and not site.log_ids & {expected, UNKNOWN_LOG}:
        yield (
            f"The nodes store log {listed(site.log_ids)}, but {site.directory} records log {expected}. Check that the"
            " right disks are mounted and that the directory is up to date. If you restored the log without Ansible,"
            " add -e replicad_new_log=true to record its ID"
        )


def surviving_log(site: Site) -> Iterator[str]:
    """A restore with --limit must not start a second log next to the one on the other nodes."""
    hosts = [host for host, survey in site.members.items() if survey["log_id"] and host not in site.in_run]
    if hosts and not site.settings.new_log:
        yield (
            f"A log still exists on {listed(hosts)}. Run replicad.cluster.deploy to copy it to the other nodes. To"
            " abandon it, add -e replicad_new_log=true"
        )


def running_old_nodes(site: Site) -> Iterator[str]:
    """A restore to new hosts takes over the senders and the archive, so the old cluster must be gone."""
    inspected = {node["address"] for host, node in site.nodes.items() if host in site.reached}
    old = sorted(_recorded_addresses(site) - inspected)
    if not site.settings.new_log and (running := set(old) - set(unreachable(old))):
        yield (
            f"A node still answers at {listed(running)}. If it has its log, make it reachable through the inventory and"
            " run replicad.cluster.recover. To rehearse a restore, run replicad.cluster.drill. To abandon the node,"
            " shut it down or add -e replicad_new_log=true"
        )


def renamed_nodes(site: Site) -> Iterator[str]:
    """A node's name is part of its signatures, and by default it follows the host's name in the inventory."""
    for host in site.members:
        name = site.nodes[host]["name"]
        deployed = site.configs.get(host, {}).get("node", name)
        if deployed != name and site.node_records.get(deployed, {}).get("stage") != "left":
            yield (
                f"{host} runs node {deployed}, but the inventory calls it {name}. A node cannot be renamed, so set"
                f" replicad_node: {deployed} for this host, and if it uploads its journal, run"
                " replicad.cluster.deploy to renew its token. If it is the wrong host, correct ansible_host"
            )


def changed_nodes(site: Site) -> Iterator[str]:
    """The list of nodes defines the majority, so only deploy may add to it, and only remove_worker take from it."""
    joining = [host for host, node in site.nodes.items() if node["stage"] == "joining"]
    if hosts := [*joining, *site.waiting]:
        yield (
            f"{listed(hosts)} has not been added to the cluster yet. Run replicad.cluster.deploy first, or take it out"
            " of the inventory"
        )
    else:
        yield from omitted_nodes(site)


def omitted_nodes(site: Site) -> Iterator[str]:
    """Apart from new nodes, the inventory and all configurations must agree. A node is never removed by omission."""
    for host, node in site.nodes.items():
        if node["stage"] == "leaving":
            yield (
                f"{node['name']} is leaving: an earlier run was interrupted. Finish it first with"
                f" replicad.cluster.remove_worker -e worker={host}"
            )
            return
    names = {node["name"] for node in site.nodes.values()}
    new_names = {node["name"] for host, node in site.nodes.items() if node["is_new"] or host in site.waiting}
    for host in site.configured:
        configured = {node["name"] for node in site.configs[host]["nodes"]}
        if configured | new_names != names:
            yield (
                f"The cluster has the nodes {listed(configured)}, but the inventory has {listed(names)}. List the"
                " cluster's nodes again. Then remove a node with replicad.cluster.remove_worker, or replace a lost host"
                " under the same name with replicad.cluster.recover"
            )
            return
    if not (site.configured or site.log_ids or site.group("master")):
        yield "A new cluster needs one host in the replicad_master group, whose node starts the log"


def unfit_additions(site: Site) -> Iterator[str]:
    """Adding a node restarts all others, and must not take over the files on its host."""
    if not site.additions:
        return
    if excluded := [host for host in site.nodes if host not in site.in_run and host not in site.waiting]:
        yield (
            f"Adding {listed(site.additions)} changes every node, but this run excludes {listed(excluded)}. Include"
            " them, or exclude the new nodes too. To give up a lost node, run replicad.cluster.remove_worker"
        )
    for host in site.waiting:
        survey = site.reached.get(host)
        if host in site.in_run and survey and survey["has_log"] and not _was_removed(site, host):
            yield (
                f"{host} is not blank: its data directory contains a log. Check its address, or move the log away if"
                " you no longer need it"
            )


def _was_removed(site: Site, host: str) -> bool:
    """Ask the nodes as well, because a fleet directory that is being rebuilt does not know yet."""
    node = site.nodes[host]
    former = {entry["name"] for other in site.configured for entry in site.configs[other].get("former_nodes") or []}
    return node["stage"] == "left" or (host in site.waiting and node["name"] in former)


def blank_nodes(site: Site) -> Iterator[str]:
    """A node whose host has been replaced needs new keys, and the old ones must be revoked."""
    hosts = [host for host, survey in site.members.items() if host in site.in_run and not survey["has_key"]]
    lost = [host for host in hosts if site.nodes[host]["public_key"] and host not in (*site.configs, *site.waiting)]
    if lost and site.log_ids:
        yield (
            f"{listed(lost)} is blank. Check its address. If its old host is lost, run replicad.cluster.recover"
            f" -e lost={','.join(lost)}"
        )


def removed_nodes(site: Site) -> Iterator[str]:
    """An outdated inventory must not bring a removed node back."""
    if hosts := [host for host in site.nodes if _was_removed(site, host) and host != site.worker]:
        yield (
            f"{listed(hosts)} was removed from the cluster. Take it out of the inventory. To add it again, run"
            f" replicad.cluster.deploy {_reinstating(site, hosts)}"
        )


def readmitted_nodes(site: Site) -> Iterator[str]:
    """deploy adds a removed node again only on request."""
    if any(_was_removed(site, host) and host not in site.settings.reinstate for host in site.nodes):
        yield from removed_nodes(site)


def misspelled_variables(site: Site) -> Iterator[str]:
    """Ansible ignores an unknown variable, so a typo would silently leave a setting at its default."""
    for name, intended in unknown_variables(site.variables, own=site.settings.own_variables).items():
        if intended and has_prefix(name):
            yield f"{name} is not a variable of this collection. Did you mean {intended}? {OWN_VARIABLE}"


def misspelled_groups(site: Site) -> Iterator[str]:
    """The hosts in such a group would not be set up, and would lose their tokens."""
    for name, intended in unknown_groups(site.groups).items():
        if name not in site.settings.own_variables:
            yield (
                f"{name} is not a group of this collection. Did you mean {intended}? If the group is your own, list it"
                " in replicad_own_variables"
            )


def omitted_journals(site: Site) -> Iterator[str]:
    """Revoking a token also ends the monitoring of its host, so nothing would report an omission by mistake."""
    # A removed node may have been in the group only as a member of the cluster.
    removed = {journal_name(name) for name, node in site.node_records.items() if node.get("stage") == "left"}
    omitted = set(site.installed_principals.values()) - set(site.wanted_principals().values()) - removed
    directory = site.directory / "journals"
    if names := [name for name in omitted if (directory / f"{name}.token").exists()]:
        yield (
            f"This run would revoke {listed(names)}, whose hosts are no longer in replicad_journals. List them again,"
            f" or delete their token files in {directory} if they should stop sending"
        )


def unused_variables(site: Site) -> Iterator[str]:
    """The names that are too far from any setting to be certain typos, or that may belong to another collection."""
    for name, intended in unknown_variables(site.variables, own=site.settings.own_variables).items():
        hint = f" Did you mean {intended}?" if intended else ""
        yield f"{name} has no effect on this collection.{hint} {OWN_VARIABLE}"


def partial_decommission(site: Site) -> Iterator[str]:
    """A decommissioned node keeps its vote, so the rest of the cluster could lose its majority."""
    running = [host for host, survey in site.configured.items() if survey["unit"] == "active"]
    selected = [host for host in running if host in site.in_run]
    if selected and selected != running and not site.settings.roll_anyway:
        yield (
            f"The rest of the cluster still depends on {listed(selected)}. Run replicad.cluster.remove_worker"
            f" -e worker={selected[0]} first. To accept losing the majority, add -e replicad_roll_anyway=true"
        )


def unreachable_nodes(site: Site) -> Iterator[str]:
    """A node that could not be inspected must not be changed."""
    for host in site.in_run:
        if host in site.nodes and host not in site.reached:
            reason = site.surveys[host]["error"].strip()
            yield f"Cannot inspect {host}: {reason}\nTo continue without this host, add --limit 'all:!{host}'"


def _older_than(site: Site, release: str) -> dict[str, str]:
    """Return the versions before ``release`` that are installed on each node, gateway and archiver."""
    versions = {}
    for host, survey in site.reached.items():
        is_managed = host in site.members or host in site.group("gateways") or host in site.group("archivers")
        old = {version for version in survey["versions"].values() if not is_supported(version, since=release)}
        if is_managed and old:
            versions[host] = listed(old)
    return versions


def old_releases(site: Site) -> Iterator[str]:
    """The collection manages only its own release and the previous one."""
    for host, version in _older_than(site, PREVIOUS_RELEASE).items():
        yield f"{host} runs replicad {version}. Upgrade it first; see docs/operate/upgrade.md"


def skipped_release(site: Site) -> Iterator[str]:
    """An upgrade can skip a release only if the nodes are stopped, except for those that it has already upgraded."""
    if too_old := _older_than(site, OLDEST_RELEASE):
        for host, version in too_old.items():
            yield f"{host} runs replicad {version}. Upgrade to {OLDEST_RELEASE} first, using its collection"
        return
    running = [
        host
        for host, survey in site.members.items()
        if survey["unit"] not in ("inactive", "failed")
        and version_numbers(survey["versions"].get("replicad", ""))[:2] <= version_numbers(PREVIOUS_RELEASE)
    ]
    if running and (old := _older_than(site, PREVIOUS_RELEASE)):
        yield (
            f"A rolling upgrade requires replicad {PREVIOUS_RELEASE} on {listed(old)}. Upgrade to it first, using its"
            f' collection, or stop {listed(running)}; see "Upgrade with all nodes stopped" in docs/operate/upgrade.md'
        )


def dropped_timestamps(site: Site) -> Iterator[str]:
    """An outdated inventory would leave a permanent gap."""
    if not site.settings.timestamp_urls and any("timestamps" in site.configs[host] for host in site.configured):
        yield "This run turns off outside timestamps, because replicad_timestamp_urls is not set"


def unusable_directories(site: Site) -> Iterator[str]:
    """Custom directories must work inside the services' sandbox."""
    for host in site.in_run:
        survey = site.reached.get(host, {})
        if host in site.nodes and survey.get("data_dir_problem"):
            yield f"{host}: {survey['data_dir_problem']}"
        if host in site.group("archivers") and survey.get("archive_dir_problem"):
            yield f"{host}: {survey['archive_dir_problem']}"


def unencrypted_secrets(site: Site) -> Iterator[str]:
    """New secrets are written in plain text, which a team that commits encrypted ones may not expect."""
    keys = [site.directory / name for name in ("ca.key", "ca-next.key", "id.key", erasure_key.KEY_FILE)]
    secrets = [path for path in (*keys, *site.token_files.values()) if path.exists()]
    plain = [str(path) for path in secrets if not fleet.is_encrypted(path)]
    if 0 < len(plain) < len(secrets):
        yield f"Some secrets are not encrypted. Before you commit them, run ansible-vault encrypt {' '.join(plain)}"
