"""The check that every playbook runs before it changes anything.

It compares the inventory and the fleet directory with the files on the hosts. It sends no RPCs, so it needs no
master, majority or valid token. Two records make the comparison possible:

- cluster.yml in the fleet directory identifies the cluster and its log, and lists the fingerprint of every generated
  token and CA bundle that the directory has held. If a node uses a secret that is not listed, somebody installed it
  from a newer copy. If it uses a listed one that is no longer current, it has merely missed a rotation.
- Each node remembers revoked credentials (module_utils/credentials.py), which also catches a stale inventory.

A cluster is identified by its signing keys and addresses, because staging often uses the same names as production.
Staleness is judged by fingerprints rather than a version counter, which two diverged copies could both reach.

A secret is recorded before any node receives it, so an interrupted run never makes the directory look stale.

A playbook with preconditions of its own runs the check twice: first without recording anything, so that any refusal
leaves the fleet directory unchanged.

A rule rejects only the playbooks that could do the harm it describes. For example, the tokens playbook does not touch
the log, so a missing log must not delay a revocation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from ..filter.checks import listed
from ..filter.journals import journal_name
from ..module_utils.credentials import bundle_fingerprint, ca_fingerprints, erasure_fingerprint
from ..module_utils.data_dir import UNKNOWN_LOG
from ..module_utils.shapes import Json
from . import erasure_key, fleet, import_checks, recovery
from . import site_checks as rules
from .imports import token_directory
from .site import AUDITOR, HEARTBEAT, HEARTBEAT_TOKEN_FILE, RULES, RULES_TOKEN_FILE, Site, is_generated
from .tls_keys import keys_in_use

Rule = Callable[[Site], Iterable[str]]

_TOKENS = (rules.stale_tokens, rules.revoked_tokens)
_FLEET = (rules.stale_ca, rules.stale_signing_keys)
_CLIENTS = (*_TOKENS, *_FLEET, rules.foreign_clients, rules.moved_clients)
_VARIABLES = (rules.misspelled_variables, rules.misspelled_groups, rules.renamed_nodes, rules.unusable_directories)
_KEYS = (rules.changed_id_key, rules.changed_erasure_keys)
_IMPORTS = (
    import_checks.misplaced_imports,
    import_checks.long_look_backs,
    import_checks.shared_import_heartbeats,
    import_checks.renamed_imports,
)
_NODES = (*_CLIENTS, *_VARIABLES, *_KEYS, *_IMPORTS, rules.removed_nodes, rules.revoked_hosts, rules.old_releases)
_ROLLING = (*_NODES, rules.unreachable_nodes, rules.wrong_log)


def _blank_nodes(site: Site) -> list[str]:
    return [host for host in site.members if host in site.in_run and host not in site.configs]


def _lost_worker(site: Site) -> list[str]:
    """Return the worker if it is unreachable, or if the inventory already points to its blank replacement."""
    return [site.worker] if site.worker in site.nodes and site.worker not in site.configs else []


@dataclass(frozen=True)
class Policy:
    """How the check treats one playbook."""

    rejects: tuple[Rule, ...] = ()
    warns: tuple[Rule, ...] = ()
    # What it creates if missing: "operator", "archiver", AUDITOR, HEARTBEAT, RULES, "journals", "imports", "id_key".
    generates: tuple[str, ...] = ()
    # The hosts whose tokens and TLS keys must stop working, in case they come back.
    lost_hosts: Callable[[Site], list[str]] = lambda _: []
    writes_config: bool = False
    enables_erasure: bool = False
    adds_nodes: bool = False
    updates_fleet: bool = True


_DEPLOY = Policy(
    (
        *(rule for rule in _ROLLING if rule is not rules.removed_nodes),
        rules.readmitted_nodes,
        rules.omitted_nodes,
        rules.omitted_journals,
        rules.unfit_additions,
        rules.early_retention,
        rules.blank_nodes,
    ),
    warns=(rules.unsigned_orders, recovery.unfinished_recovery),
    generates=("operator", "archiver", HEARTBEAT, RULES, "journals", "imports", "id_key"),
    writes_config=True,
    enables_erasure=True,
    adds_nodes=True,
)
POLICIES = {
    "deploy": _DEPLOY,
    # A role in the user's own playbook, which neither adds nodes nor sets up journal hosts or imports.
    "role": replace(
        _DEPLOY,
        rejects=(*_ROLLING, rules.changed_nodes, rules.blank_nodes),
        generates=("operator", "archiver", HEARTBEAT, RULES, "id_key"),
        adds_nodes=False,
    ),
    "restore": Policy(
        (
            *_NODES,
            rules.unreachable_nodes,
            rules.surviving_log,
            rules.running_old_nodes,
            rules.unsigned_orders,
            rules.undone_erasures,
        ),
        generates=("operator", "archiver", HEARTBEAT, RULES, "imports"),
        lost_hosts=_blank_nodes,
        writes_config=True,
    ),
    "recover": Policy(
        (
            *_NODES,
            rules.wrong_log,
            recovery.wrong_names,
            recovery.unusable_hosts,
            recovery.abandoned_logs,
            recovery.reused_tls_keys,
        ),
        warns=(rules.unsigned_orders, rules.irrevocable_key),
        generates=("archiver", HEARTBEAT, RULES, "imports"),
        lost_hosts=lambda site: site.unreplaced,
        writes_config=True,
    ),
    "upgrade": Policy(
        (*(rule for rule in _ROLLING if rule is not rules.old_releases), rules.skipped_release),
        warns=(rules.unsigned_orders,),
    ),
    "rotate_keys": Policy((*_ROLLING, rules.changed_nodes), writes_config=True),
    "rotate_certs": Policy((*_ROLLING, rules.changed_nodes)),
    "rotate_ca": Policy((*_ROLLING, rules.changed_nodes), generates=("journals",)),
    "remove_worker": Policy(
        (*_NODES, rules.wrong_log),
        warns=(rules.irrevocable_key,),
        generates=("archiver", HEARTBEAT, RULES, "imports"),
        lost_hosts=_lost_worker,
        writes_config=True,
    ),
    "tokens": Policy(_TOKENS, warns=(*_FLEET, rules.renamed_nodes), generates=("operator",)),
    "auditors": Policy(
        (*_CLIENTS, rules.undeployed_cluster, rules.misplaced_auditors), generates=("operator", AUDITOR)
    ),
    "decommission": Policy(
        (
            rules.unreachable_nodes,
            rules.old_releases,
            rules.foreign_clients,
            rules.moved_clients,
            rules.partial_decommission,
            rules.unusable_directories,
        ),
    ),
    "backup": Policy(warns=(rules.wrong_log,), updates_fleet=False),
    "drill": Policy(warns=_FLEET, updates_fleet=False),
    "status": Policy(
        warns=(*_TOKENS, *_FLEET, rules.renamed_nodes, rules.wrong_log, recovery.unfinished_recovery),
        updates_fleet=False,
    ),
}


@dataclass(frozen=True)
class Outcome:
    """The result of a check that passed. modules/preflight.py describes the fields."""

    warnings: list[str]
    revoked: list[str]
    changed: bool = False
    new_log: bool = False
    erasure_keys: Sequence[str] = ()
    revoked_tls_keys: Sequence[str] = ()
    unused_tls_keys: Sequence[str] = ()
    lost_hosts: Sequence[str] = ()
    recovery: Json | None = None
    additions: Sequence[str] = ()
    stages: Json = field(default_factory=dict)
    imports: Json = field(default_factory=dict)
    reminders: Sequence[str] = ()  # the warnings that the summary repeats


def preflight(site: Site, playbook: str, *, check_mode: bool = False) -> Outcome:
    """Check the site for a playbook, then update the fleet directory.

    Returns:
        The Outcome.

    Raises:
        ValueError: The playbook must not run. The message lists the reasons, and no file has been changed.
    """
    policy = POLICIES[playbook]
    generated = _generated_principals(site, policy)
    # For the wrong cluster or a wrong variable, the other rules would only suggest harmful remedies.
    problems = _apply(site, (rules.mixed_fleet_directories, rules.wrong_cluster))
    for stage in (_VARIABLES, [recovery.wrong_names], [recovery.unusable_hosts], policy.rejects):
        problems = problems or _apply(site, (rule for rule in stage if rule in policy.rejects))
    if not problems and rules.stale_tokens in policy.rejects:
        problems = list(rules.missing_tokens(site, generated))
    if problems:
        raise ValueError("\n".join(problems))
    reminders = list(rules.unused_variables(site))
    warnings = reminders + _apply(site, policy.warns)
    if policy.writes_config:
        warnings += rules.dropped_timestamps(site)
    warnings += [
        f"Cannot inspect {host}: {survey['error']}" for host, survey in site.surveys.items() if "error" in survey
    ]
    if not policy.updates_fleet:
        return Outcome(warnings, revoked=[], erasure_keys=tuple(site.wanted_erasure_keys), reminders=tuple(reminders))
    if rules.changed_id_key in policy.rejects:
        site.text(site.directory / "ca.key")  # a missing vault password must fail now, and not during a renewal

    inherited = _inherited_secrets(site)
    changed = _generate_secrets(site, policy, generated, check_mode=check_mode)
    erasure_keys = site.record.get("erasure_keys", [])
    if rules.changed_erasure_keys in policy.rejects:
        erasure_keys = site.wanted_erasure_keys
    if policy.enables_erasure and _needs_first_erasure_key(site):
        erasure_keys = [] if check_mode else [_first_erasure_key(site)]
        changed = True
    log_id = _log_id(site, may_change=site.settings.new_log and rules.wrong_log in policy.rejects)
    if site.members:
        changed |= _record(site, policy, log_id, inherited, erasure_keys, check_mode=check_mode)
    revoked_tls_keys: set[str] = set()
    if rules.revoked_hosts in policy.rejects:
        if not site.worker:  # it keeps its key until it has left, because it may be running and needed for a majority
            recovery.revoke_tls_keys(site, policy.lost_hosts(site))
        changed |= site.tls_keys.save(check_mode=check_mode)
        revoked_tls_keys = site.tls_keys.revoked
    # Spreading the revocation of a key before its node has a new one could cost the cluster its majority.
    unused_tls_keys = revoked_tls_keys.difference(*map(keys_in_use, site.configured.values()))

    token_warnings = list(_token_warnings(site, policy))
    warnings += token_warnings
    warnings += rules.unencrypted_secrets(site)
    return Outcome(
        warnings,
        _revoked(site, policy),
        changed,
        new_log=not log_id,
        erasure_keys=tuple(erasure_keys),
        revoked_tls_keys=tuple(sorted(revoked_tls_keys)),
        unused_tls_keys=tuple(sorted(unused_tls_keys)),
        lost_hosts=tuple(policy.lost_hosts(site)),
        recovery=recovery.plan(site) if site.lost else None,
        additions=tuple(site.additions) if policy.adds_nodes else (),
        stages=_stages(site) if policy.adds_nodes else {},
        imports=_import_hosts(site),
        reminders=(*reminders, *token_warnings),
    )


def _token_warnings(site: Site, policy: Policy) -> Iterator[str]:
    wanted = site.wanted_principals()
    removed = {name for key, name in site.installed_principals.items() if key not in wanted}
    if removed and policy.generates:
        yield f"Tokens revoked by this run: {listed(removed)}"
    excluded = [host for host in site.nodes if host not in site.in_run and host not in site.waiting]
    if policy.adds_nodes and excluded and wanted.keys() != site.installed_principals.keys():
        yield f"This run changes tokens, but excludes {listed(excluded)}. Run replicad.cluster.tokens next"
    elif policy.adds_nodes and excluded:
        # The surveys show which tokens a node accepts, but not their streams, limits or exemptions.
        yield f"This run excludes {listed(excluded)}, so any changes to settings or tokens do not take effect there"


def _stages(site: Site) -> Json:
    """Return the hosts that are not voters yet: "waiting" if no configuration may list them, or else "joining"."""
    joining = {host: "joining" for host, node in site.nodes.items() if node["stage"] == "joining"}
    return joining | dict.fromkeys(site.waiting, "waiting")


def _import_hosts(site: Site) -> Json:
    """Return the names of the installed imports for each host in the run that has or needs any."""
    needed = {entry.host for entry in site.imports}
    installed = {host: list(site.installed_imports(host)) for host in site.in_run}
    return {host: names for host, names in installed.items() if names or host in needed}


def _revoked(site: Site, policy: Policy) -> list[str]:
    """Return the fingerprints of the credentials that are revoked after this run."""
    revoked = site.revoked | set(site.record.get("revoked", []))
    if policy.generates:  # the same playbooks install the tokens
        revoked |= set(site.installed_principals)
    if rules.revoked_tokens in policy.rejects:
        revoked -= set(site.wanted_principals())
    return sorted(revoked - set(ca_fingerprints(site.wanted_ca)))


def _apply(site: Site, checks: Iterable[Rule]) -> list[str]:
    return list(dict.fromkeys(problem for check in checks for problem in check(site)))


def _generated_principals(site: Site, policy: Policy) -> set[str]:
    """Return the principals whose tokens this run can deliver, and therefore may create."""
    names = set(policy.generates)
    if not names:
        return names  # a mistake in replicad_imports must not stop a backup
    if "imports" in names:
        names.update(entry.principal for entry in site.imports if entry.host in site.in_run)
    if "journals" in names:
        # A host that has never been reached needs no token. For one that has a token, a deleted file revokes it.
        enrolled = set(site.installed_principals.values())
        names.update(
            journal_name(host) for host in site.in_run if host in site.reached or journal_name(host) in enrolled
        )
    return names & set(site.token_files)


def _lost_principals(site: Site, policy: Policy) -> set[str]:
    """Return the principals whose tokens were on a lost host, or on the former host of an import."""
    hosts = set(policy.lost_hosts(site))
    names = set(map(journal_name, hosts))
    if hosts.intersection(site.nodes):  # any node may have had these, because the inventory's order can change
        names.update((HEARTBEAT, RULES))
    if hosts.intersection(site.group("archivers")):
        names.add("archiver")
    names.update(entry.principal for entry in site.imports if entry.host in hosts)
    if "imports" in policy.generates and set(site.nodes) <= set(site.in_run):
        # The former host of a moved import may be unreachable, or no longer in the inventory.
        for entry in site.imports:
            is_reached = entry.host in site.in_run and entry.host in site.reached
            if is_reached and entry.name not in site.installed_imports(entry.host):
                names.add(entry.principal)
    return {name for name, path in site.token_files.items() if name in names and path.exists()}


def _generate_secrets(site: Site, policy: Policy, principals: set[str], *, check_mode: bool) -> bool:
    """Create the missing secrets, replace the lost ones, and return whether there were any."""
    changed = False
    lost = _lost_principals(site, policy)
    for name in principals | lost:
        prefix = "" if name == "archiver" else "rpcd_"  # archiver.secret has always been stored without it
        changed |= fleet.create_token(
            site.token_files[name], prefix=prefix, replace=name in lost, check_mode=check_mode
        )
    if policy.generates and not check_mode:
        # This run revokes the token of a disabled feature, so enabling it again must create a new one.
        for name, file_name in ((HEARTBEAT, HEARTBEAT_TOKEN_FILE), (RULES, RULES_TOKEN_FILE)):
            if name not in site.token_files:
                (site.directory / file_name).unlink(missing_ok=True)
        # The same applies to a deleted import.
        for path in set(token_directory(site.directory).glob("*.token")) - set(site.token_files.values()):
            path.unlink()
    if site.settings.new_id_key or (site.is_new and "id_key" in policy.generates):
        changed |= fleet.create_id_key(site.directory / "id.key", check_mode=check_mode)
    return changed


def _needs_first_erasure_key(site: Site) -> bool:
    """Return whether to generate an erasure key. A missing file is no reason, because the key may be kept elsewhere."""
    return site.settings.erasure and not (site.wanted_erasure_keys or site.settings.revoked_erasure_keys)


def _first_erasure_key(site: Site) -> str:
    """Generate the erasure key unless its file exists, and return the public key. Raises ValueError."""
    path = site.directory / erasure_key.KEY_FILE
    if (site.directory / erasure_key.ORDERS_FILE).exists() and not path.exists():
        raise ValueError(
            f"{site.directory} contains signed erasure orders, but not their key. Restore {path.name}, or list the"
            " public key in replicad_erasure_keys"
        )
    erasure_key.generate(path)
    key = site.text(path).partition("\n")[0]
    if not erasure_key.is_public_key(key) or erasure_fingerprint(key) in site.revoked:
        raise ValueError(f"{path} is not an erasure key, or has been revoked. Move it away to generate a new one")
    return key


def _log_id(site: Site, *, may_change: bool) -> str:
    """Return the log ID to record. An empty one permits a new log."""
    expected = rules.expected_log(site)
    if not site.log_ids:
        # A node that is down may hold the only copy.
        return "" if may_change and site.members.keys() == site.nodes.keys() else expected
    candidates = site.log_ids - {expected, UNKNOWN_LOG}
    if len(candidates) == 1 and (may_change or expected in ("", UNKNOWN_LOG)):
        return candidates.pop()
    return expected or UNKNOWN_LOG


def _inherited_secrets(site: Site) -> set[str]:
    """Return the fingerprints of the nodes' secrets that a new directory takes over, and may then replace."""
    if not site.settings.new_fleet:
        return set()
    tokens = {key for key, name in site.installed_principals.items() if is_generated(name)}
    return tokens | {bundle_fingerprint(survey["ca"]) for survey in site.configured.values()}


def _record(
    site: Site, policy: Policy, log_id: str, inherited: set[str], erasure_keys: list[str], *, check_mode: bool
) -> bool:
    """Write cluster.yml, recover public keys from the nodes if requested, and return whether anything changed."""
    fingerprints = site.known_secrets() | inherited
    recovered = rules.newer_node_records(site) if site.settings.new_fleet else {}
    addresses = {node["name"]: node["address"] for node in site.nodes.values()}
    if site.node_records and not site.settings.new_hosts:
        addresses = site.record.get("addresses", {}) | addresses
    record = {
        "cluster": site.settings.cluster,
        "log_id": log_id,
        "addresses": addresses,
        "former_addresses": sorted(site.known_addresses() - set(addresses.values())),
        "fingerprints": sorted(fingerprints - {""}),
        "revoked": [key for key in _revoked(site, policy) if key.startswith("token-")],
    }
    if erasure_keys:
        record["erasure_keys"] = erasure_keys
    if site.lost:
        record["recovery"] = recovery.record(site)
    elif site.recovery["lost"]:
        record["recovery"] = site.recovery
    changed = fleet.write_cluster(site.directory, record, check_mode=check_mode)
    for name, node_record in recovered.items():
        changed |= fleet.record_event(site.directory, name, "recovered", node_record, check_mode=check_mode)
    return changed
