"""Cross-key validation and environment overrides.

The rules operate on a draft: the config as nested dicts of individually validated values. Invalid values have already
been reported and are absent from the draft, so rules that need them are skipped. Each rule yields one fault per
violation, with the path of the offending key, such as ``("nodes", 1, "address")``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping

from replicad.address import is_loopback, is_port, join_address, split_address
from replicad.config.limits import Timeouts
from replicad.config.sections import Draft, Fault, Path, path_text
from replicad.config.values import BadValue, duration_text, shown
from replicad.log.public_key import parse_vkey

TOKEN_CHARS_MIN = 8  # shorter tokens are easy to guess
TOKEN_CHARS_MAX = 4096  # request metadata is limited in size

HEARTBEATS_MIN = 4  # per timeouts.failover, so that one late heartbeat cannot depose the master

# Each entry lists a timeout, another timeout that must be longer, and the reason for the constraint.
_ORDERED = (
    ("heartbeat", "suspect", "a healthy idle node would be suspected"),
    ("suspect", "unhealthy", "a node must become suspected before it becomes unhealthy"),
)


def check(draft: Draft) -> list[Fault]:
    """Run all cross-key checks on the draft config and return one error per violation."""
    rules = (
        _check_nodes,
        _check_this_node,
        _check_votes,
        _check_loopback,
        _check_mutual_addresses,
        _check_expiry_days,
        _check_metrics,
        _check_write_concern,
        _check_timeout_order,
        _check_failover,
    )
    return [fault for rule in rules for fault in rule(draft)]


def read_environment(draft: Draft, env: Mapping[str, str]) -> tuple[Draft, list[Fault]]:
    """Return the config fields that environment variables override, and an error for each invalid variable.

    A variable that is set but empty is invalid. Otherwise a script that accidentally exports an empty AUTH_TOKEN could
    disable authentication.
    """
    overrides: Draft = {}
    faults = []
    if "PORT" in env:
        try:
            if listen := _listen_at(draft.get("listen"), env["PORT"]):
                overrides["listen"] = listen
        except BadValue as bad:
            faults.append(Fault((), bad.wrong, bad.remedy, variable="PORT"))
    if "AUTH_TOKEN" in env:
        try:
            overrides["auth_token"] = _checked_token(env["AUTH_TOKEN"])
        except BadValue as bad:
            faults.append(Fault((), bad.wrong, bad.remedy, variable="AUTH_TOKEN"))
    return overrides, faults


def _listen_at(listen: str | None, port: str) -> str | None:
    """Return ``listen`` with its port replaced, or None if it is not a valid address. Raises BadValue."""
    if not is_port(port):
        raise BadValue(
            f"{shown(port)} is not a port number", "set the variable to a number from 1 to 65535, or unset it"
        )
    split = split_address(listen) if listen else None
    return join_address(split.host, int(port)) if split else None


def _checked_token(token: str) -> str:
    """Return the token if it is long enough and valid in a request header. Raises BadValue."""
    remedy = (
        f"use {TOKEN_CHARS_MIN} to {TOKEN_CHARS_MAX} printable ASCII characters without spaces, or unset the variable"
    )
    if not TOKEN_CHARS_MIN <= len(token) <= TOKEN_CHARS_MAX:
        raise BadValue(f"the token has an invalid length ({len(token)} characters)", remedy)
    if re.fullmatch(r"[!-~]+", token) is None:
        raise BadValue("the token contains whitespace or characters that are not printable ASCII", remedy)
    return token


def _check_nodes(draft: Draft) -> Iterator[Fault]:
    """Check that node names, addresses and public keys are unique, and that each key carries its node's name."""
    keys = []
    for field in ("nodes", "former_nodes"):
        for index, node in enumerate(draft.get(field, ())):
            node_keys = list(_public_keys_with_paths(node, (field, index)))
            keys += node_keys
            for path, line in node_keys:
                if "name" in node and (name := parse_vkey(line).name) != node["name"]:
                    remedy = f"copy the line that `replicad-cli keys show` prints on {node['name']}"
                    yield Fault(path, f"this key belongs to {shown(name)}, not {node['name']}", remedy)
    bare_keys = {_bare_key(line) for _, line in keys}
    if any(_bare_key(line) in bare_keys for line in draft.get("erasure_keys", ())):
        remedy = "create a separate key with `replicad-cli keys generate-erasure`, and keep it off the nodes"
        yield Fault(("erasure_keys",), "a node's own key must not be able to order erasures", remedy)
    names = [*_values_with_paths(draft, "nodes", "name"), *_values_with_paths(draft, "former_nodes", "name")]
    yield from _check_distinct(names, str, "give every node a unique name, including former_nodes")
    yield from _check_distinct(
        _values_with_paths(draft, "nodes", "address"), _canonical_address, "give every node a unique address"
    )
    yield from _check_distinct(
        keys, _bare_key, "create a separate key on every node with `replicad-cli keys generate NODE`"
    )


def _public_keys_with_paths(node: Draft, path: Path) -> Iterator[tuple[Path, str]]:
    """Yield the public keys of a node or former node with their paths, newest first."""
    if "public_key" in node:
        yield (*path, "public_key"), node["public_key"]
    for field in ("former_keys", "keys"):  # used by nodes and former nodes, respectively
        for index, key in enumerate(node.get(field, ())):
            yield from _public_keys_with_paths(key, (*path, field, index))


def _values_with_paths(draft: Draft, of: str, field: str) -> list[tuple[Path, str]]:
    """Return the config path and value of ``field`` for each item of the list ``draft[of]``, unless it is empty."""
    return [((of, index, field), node[field]) for index, node in enumerate(draft.get(of, ())) if node.get(field)]


def _check_votes(draft: Draft) -> Iterator[Fault]:
    """Check that there is at least one voter, and that the master is a voter."""
    nodes: list[Draft] = draft.get("nodes", [])
    if nodes and not any(node.get("voter", True) for node in nodes):
        yield Fault(("nodes", 0, "voter"), "value is false for every node", "make at least one node a voter")
        return
    for index, node in enumerate(nodes):
        if draft.get("role") == "master" and node.get("name") == draft.get("node") and not node.get("voter", True):
            wrong = f"value is false, but {draft['node']} is the master"
            yield Fault(("nodes", index, "voter"), wrong, "set it to true, or choose a voter as the master")


def _check_this_node(draft: Draft) -> Iterator[Fault]:
    """Check that this node is in the list of nodes."""
    nodes: list[Draft] = draft.get("nodes", [])
    names = [node["name"] for node in nodes if "name" in node]
    if not names or len(names) < len(nodes):
        return  # the invalid entry may be this node's
    if "node" in draft and draft["node"] not in names:
        wrong = f"{draft['node']} is not listed under nodes ({', '.join(names)})"
        yield Fault(("node",), wrong, "use one of these names, or add the node")


def _check_distinct(values: list[tuple[Path, str]], canonical: Callable[[str], str], remedy: str) -> Iterator[Fault]:
    """Report duplicate values, after normalizing them with ``canonical``."""
    first_with: dict[str, Path] = {}
    for path, value in values:
        first = first_with.setdefault(canonical(value), path)
        if first != path:
            yield Fault(path, f"value is the same as {path_text(first)}", remedy)


def _canonical_address(address: str) -> str:
    """Normalize HOST:PORT so that common spellings of the same address compare equal."""
    host, port = split_address(address) or ("", 0)
    return join_address("127.0.0.1" if host.lower() == "localhost" else host.lower(), port)


def _bare_key(line: str) -> str:
    """Extract KEY from NAME+ID+KEY, to detect a key that is reused under a different name."""
    _name, _key_id, key = line.split("+", 2)  # the base64 key may itself contain "+"
    return key


def _listen_addresses(draft: Draft) -> list[tuple[Path, str]]:
    """Return each address that the node listens on, with the path of the config key that sets it."""
    addresses: list[tuple[Path, str]] = [
        (("listen",), draft.get("listen", "")),
        (("tls", "mutual_listen"), (draft.get("tls") or {}).get("mutual_listen", "")),
        (("metrics", "listen"), (draft.get("metrics") or {}).get("listen", "")),
    ]
    return [(path, address) for path, address in addresses if address]


def _check_metrics(draft: Draft) -> Iterator[Fault]:
    """Check that metrics use a dedicated port."""
    faults = _check_distinct(_listen_addresses(draft), _canonical_address, "use another port, such as 9469")
    return (fault for fault in faults if fault.path[0] == "metrics")


def _check_loopback(draft: Draft) -> Iterator[Fault]:
    """Check that all addresses are loopback addresses if TLS is disabled.

    Otherwise tokens and records would be sent over the network in cleartext.
    """
    if draft.get("tls") is not None:
        return
    for path, address in [*_listen_addresses(draft), *_values_with_paths(draft, "nodes", "address")]:
        endpoint = split_address(address)
        if endpoint is not None and not is_loopback(endpoint.host):
            yield Fault(
                path,
                f"{shown(endpoint.host)} is not a loopback address, so TLS is required",
                "add a tls section; to create certificates, run `replicad-cli pki init` and, for each node,"
                " `replicad-cli pki issue node NAME --host HOST`",
            )


def _check_mutual_addresses(draft: Draft) -> Iterator[Fault]:
    """Check each node's ``mutual_address``: it must be set and unique with TLS, and must be omitted without TLS."""
    tls = draft.get("tls")
    mutual_addresses = _values_with_paths(draft, "nodes", "mutual_address")
    if tls is None:
        for path, _ in mutual_addresses:
            yield Fault(path, "requires TLS, which is not configured", "add a tls section, or remove this key")
        return
    for index, node in enumerate(draft.get("nodes", ())):
        if node.get("mutual_address") == "":
            wrong = "key is missing, but nodes need it to connect to each other over TLS"
            remedy = "add the HOST:PORT at which other nodes reach that node's tls.mutual_listen"
            yield Fault(("nodes", index, "mutual_address"), wrong, remedy)
    yield from _check_distinct(mutual_addresses, _canonical_address, "give every node a unique mutual address")
    client_addresses = {
        _canonical_address(address): path for path, address in _values_with_paths(draft, "nodes", "address")
    }
    for path, address in mutual_addresses:
        if (other := client_addresses.get(_canonical_address(address))) is not None:
            wrong = f"value is the same as {path_text(other)}, which accepts requests without a certificate"
            yield Fault(path, wrong, "use another port")
    listen = draft.get("listen")
    mutual_listen = tls.get("mutual_listen")
    if listen and mutual_listen and _canonical_address(listen) == _canonical_address(mutual_listen):
        wrong = "value is the same as `listen`, which accepts requests without a certificate"
        yield Fault(("tls", "mutual_listen"), wrong, "use another port")


def _check_expiry_days(draft: Draft) -> Iterator[Fault]:
    """Check that ``tls.warn_days`` does not exceed ``tls.notice_days``."""
    tls = draft.get("tls") or {}
    if "warn_days" in tls and "notice_days" in tls and tls["warn_days"] > tls["notice_days"]:
        wrong = f"tls.warn_days ({tls['warn_days']}) exceeds tls.notice_days ({tls['notice_days']})"
        yield Fault(("tls", "warn_days"), wrong, "lower tls.warn_days, or raise tls.notice_days")


def _check_write_concern(draft: Draft) -> Iterator[Fault]:
    """Check that the default write concern does not exceed the number of voters."""
    default = draft.get("write_concern", {}).get("default", "")
    voters = sum(1 for node in draft.get("nodes", []) if node.get("voter", True))
    if voters and default.isdigit() and int(default) > voters:
        yield Fault(
            ("write_concern", "default"),
            f"{default} exceeds the number of voters ({voters})",
            f"use a number from 1 to {voters}, majority or all",
        )


def default_failover_s(heartbeat_s: float) -> float:
    """Return the default for ``timeouts.failover``, raised to HEARTBEATS_MIN heartbeat intervals if necessary."""
    return max(Timeouts().failover_s, HEARTBEATS_MIN * heartbeat_s)


def _check_failover(draft: Draft) -> Iterator[Fault]:
    """Check that timeouts.failover is at least HEARTBEATS_MIN heartbeat intervals.

    If it is set above its default, it also must not exceed timeouts.unhealthy.
    """
    timeouts = draft.get("timeouts", {})
    heartbeat_s = timeouts.get("heartbeat_s")
    failover_s = timeouts.get("failover_s")
    unhealthy_s = timeouts.get("unhealthy_s")
    if heartbeat_s is None or failover_s is None:
        return
    if failover_s < HEARTBEATS_MIN * heartbeat_s:
        heartbeat = duration_text(heartbeat_s)
        wrong = f"{duration_text(failover_s)} is less than {HEARTBEATS_MIN} times timeouts.heartbeat ({heartbeat})"
        yield Fault(("timeouts", "failover"), wrong, "raise it, or lower timeouts.heartbeat")
    if unhealthy_s is not None and failover_s > max(unhealthy_s, default_failover_s(heartbeat_s)):
        wrong = f"{duration_text(failover_s)} exceeds timeouts.unhealthy ({duration_text(unhealthy_s)})"
        yield Fault(("timeouts", "failover"), wrong, "lower it, or raise timeouts.unhealthy")


def _check_timeout_order(draft: Draft) -> Iterator[Fault]:
    """Check that heartbeat < suspect < unhealthy."""
    timeouts = draft.get("timeouts", {})
    for smaller, larger, why in _ORDERED:
        low = timeouts.get(f"{smaller}_s")
        high = timeouts.get(f"{larger}_s")
        if low is not None and high is not None and low >= high:
            wrong = f"{duration_text(low)} is not less than timeouts.{larger} ({duration_text(high)}): {why}"
            yield Fault(("timeouts", smaller), wrong, f"lower it, or raise timeouts.{larger}")
