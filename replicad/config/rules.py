"""The rules between the keys of a config, and the overrides from the environment.

The rules work on a *draft*: the config as nested dicts, in which each value has been checked by itself. An invalid
value is absent from the draft. A rule that needs it is skipped, because that error is reported already. Each rule
yields a fault for each violation, with the *path* of the key to correct, such as ``("nodes", 1, "address")``.

Besides the keys of the config, there are the nodes' public signing keys. Each is a *line* of the form NAME+ID+KEY.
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
TOKEN_CHARS_MAX = 4096  # a call's metadata is limited

HEARTBEATS_MIN = 4  # in timeouts.failover: a late heartbeat must not cost the master its role

# The smaller timeout, the larger one, and the reason
_ORDERED = (
    ("heartbeat", "suspect", "a healthy idle node would be suspected"),
    ("suspect", "unhealthy", "a node is suspected before it is unhealthy"),
)


def check(draft: Draft) -> list[Fault]:
    """Return an error for every rule that the draft breaks."""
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
    """Return the fields that the environment overrides, and an error for every invalid variable.

    An empty variable is an error: a node must not accept all calls because a script failed to set the token.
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
    """Return the address ``listen`` with another port; None if there is no valid address. Raises BadValue."""
    if not is_port(port):
        raise BadValue(f"{shown(port)} is not a port", "set a number from 1 to 65535, or unset it")
    split = split_address(listen) if listen else None
    return join_address(split.host, int(port)) if split else None


def _checked_token(token: str) -> str:
    """Return the token if it is long enough and fits into the header of a call. Raises BadValue."""
    remedy = f"set {TOKEN_CHARS_MIN} to {TOKEN_CHARS_MAX} printable ASCII characters without spaces, or unset it"
    if not TOKEN_CHARS_MIN <= len(token) <= TOKEN_CHARS_MAX:
        raise BadValue(f"the token has {len(token)} characters", remedy)
    if re.fullmatch(r"[!-~]+", token) is None:
        raise BadValue("the token contains white space or characters that are not printable ASCII", remedy)
    return token


def _check_nodes(draft: Draft) -> Iterator[Fault]:
    """Check that names, addresses and keys are unique, and that each key has the name of its node."""
    keys = []
    for field in ("nodes", "former_nodes"):
        for index, node in enumerate(draft.get(field, ())):
            node_keys = list(_public_keys_with_paths(node, (field, index)))
            keys += node_keys
            for path, line in node_keys:
                if "name" in node and (name := parse_vkey(line).name) != node["name"]:
                    remedy = f"copy the line that `replicad-cli keys show` prints on {node['name']}"
                    yield Fault(path, f"is the key of {shown(name)}, not of {node['name']}", remedy)
    names = [*_values_with_paths(draft, "nodes", "name"), *_values_with_paths(draft, "former_nodes", "name")]
    yield from _check_distinct(names, str, "give every node a unique name, also among former_nodes")
    yield from _check_distinct(
        _values_with_paths(draft, "nodes", "address"), _canonical_address, "give every node a unique address"
    )
    yield from _check_distinct(keys, _bare_key, "create a key on every node: replicad-cli keys generate NODE")


def _public_keys_with_paths(node: Draft, path: Path) -> Iterator[tuple[Path, str]]:
    """Yield the public keys of a node or former node with their paths, newest first."""
    if "public_key" in node:
        yield (*path, "public_key"), node["public_key"]
    for field in ("former_keys", "keys"):  # a node has the first list, and a former node the second
        for index, key in enumerate(node.get(field, ())):
            yield from _public_keys_with_paths(key, (*path, field, index))


def _values_with_paths(draft: Draft, of: str, field: str) -> list[tuple[Path, str]]:
    """Return the values of a field in the list ``of`` with their paths, without empty ones."""
    return [((of, index, field), node[field]) for index, node in enumerate(draft.get(of, ())) if node.get(field)]


def _check_votes(draft: Draft) -> Iterator[Fault]:
    """Check that at least one node has a vote, and that a master has one."""
    nodes: list[Draft] = draft.get("nodes", [])
    if nodes and not any(node.get("voter", True) for node in nodes):
        yield Fault(("nodes", 0, "voter"), "is false for every node", "give at least one node a vote")
        return
    for index, node in enumerate(nodes):
        if draft.get("role") == "master" and node.get("name") == draft.get("node") and not node.get("voter", True):
            wrong = f"is false, and {draft['node']} is the master"
            yield Fault(("nodes", index, "voter"), wrong, "give it a vote, or make a node with a vote the master")


def _check_this_node(draft: Draft) -> Iterator[Fault]:
    """Check that this node is in the list of nodes."""
    nodes: list[Draft] = draft.get("nodes", [])
    names = [node["name"] for node in nodes if "name" in node]
    if not names or len(names) < len(nodes):
        return  # the invalid entry may be that of this node
    if "node" in draft and draft["node"] not in names:
        wrong = f"{draft['node']} is not under nodes ({', '.join(names)})"
        yield Fault(("node",), wrong, "use one of these names, or add the node")


def _check_distinct(values: list[tuple[Path, str]], canonical: Callable[[str], str], remedy: str) -> Iterator[Fault]:
    """Report each value that repeats an earlier one. ``canonical`` returns the form in which they are compared."""
    first_with: dict[str, Path] = {}
    for path, value in values:
        first = first_with.setdefault(canonical(value), path)
        if first != path:
            yield Fault(path, f"is the same as {path_text(first)}", remedy)


def _canonical_address(address: str) -> str:
    """Return HOST:PORT in a form in which the usual spellings of one address are equal."""
    host, port = split_address(address) or ("", 0)
    return join_address("127.0.0.1" if host.lower() == "localhost" else host.lower(), port)


def _bare_key(line: str) -> str:
    """Return the KEY of a line NAME+ID+KEY, so that the same key is also found under another name."""
    _name, _key_id, key = line.split("+", 2)  # the key is in base64, which has "+" too
    return key


def _listen_addresses(draft: Draft) -> list[tuple[Path, str]]:
    """Return the addresses that the node listens on, with their paths."""
    addresses: list[tuple[Path, str]] = [
        (("listen",), draft.get("listen", "")),
        (("tls", "mutual_listen"), (draft.get("tls") or {}).get("mutual_listen", "")),
        (("metrics", "listen"), (draft.get("metrics") or {}).get("listen", "")),
    ]
    return [(path, address) for path, address in addresses if address]


def _check_metrics(draft: Draft) -> Iterator[Fault]:
    """Check that the metrics have a port of their own."""
    faults = _check_distinct(_listen_addresses(draft), _canonical_address, "use another port, such as 9469")
    return (fault for fault in faults if fault.path[0] == "metrics")


def _check_loopback(draft: Draft) -> Iterator[Fault]:
    """Check that without TLS, nothing leaves this machine: tokens and records would travel in clear text."""
    if draft.get("tls") is not None:
        return
    for path, address in [*_listen_addresses(draft), *_values_with_paths(draft, "nodes", "address")]:
        endpoint = split_address(address)
        if endpoint is not None and not is_loopback(endpoint.host):
            yield Fault(
                path,
                f"{shown(endpoint.host)} is not a loopback address, which is not allowed without TLS",
                "add the section tls; to create certificates, run `replicad-cli pki init` and, for each node,"
                " `replicad-cli pki issue node NAME --host HOST`",
            )


def _check_mutual_addresses(draft: Draft) -> Iterator[Fault]:
    """Check that with TLS every node has a unique mutual address, and without TLS none has.

    The mutual address is that of the second port, on which callers must show a certificate (mutual TLS).
    """
    tls = draft.get("tls")
    mutual_addresses = _values_with_paths(draft, "nodes", "mutual_address")
    if tls is None:
        for path, _ in mutual_addresses:
            yield Fault(path, "needs TLS, and there is no section tls", "add the section, or remove this key")
        return
    for index, node in enumerate(draft.get("nodes", ())):
        if node.get("mutual_address") == "":
            wrong = "is missing, and with TLS the nodes connect to each other there"
            remedy = "add HOST:PORT, where others reach that node's tls.mutual_listen"
            yield Fault(("nodes", index, "mutual_address"), wrong, remedy)
    yield from _check_distinct(mutual_addresses, _canonical_address, "give every node a unique mutual address")
    client_addresses = {
        _canonical_address(address): path for path, address in _values_with_paths(draft, "nodes", "address")
    }
    for path, address in mutual_addresses:
        if (other := client_addresses.get(_canonical_address(address))) is not None:
            wrong = f"is the same as {path_text(other)}, which accepts calls without a certificate"
            yield Fault(path, wrong, "use another port")
    listen = draft.get("listen")
    mutual_listen = tls.get("mutual_listen")
    if listen and mutual_listen and _canonical_address(listen) == _canonical_address(mutual_listen):
        wrong = "is the same as listen, which accepts calls without a certificate"
        yield Fault(("tls", "mutual_listen"), wrong, "use another port")


def _check_expiry_days(draft: Draft) -> Iterator[Fault]:
    """Check that the notice about an expiring certificate does not come later than the warning."""
    tls = draft.get("tls") or {}
    if "warn_days" in tls and "notice_days" in tls and tls["warn_days"] > tls["notice_days"]:
        wrong = f"tls.warn_days ({tls['warn_days']}) is above tls.notice_days ({tls['notice_days']})"
        yield Fault(("tls", "warn_days"), wrong, "lower tls.warn_days, or raise tls.notice_days")


def _check_write_concern(draft: Draft) -> Iterator[Fault]:
    """Check that the default write concern does not ask for more voters than there are."""
    default = draft.get("write_concern", {}).get("default", "")
    voters = sum(1 for node in draft.get("nodes", []) if node.get("voter", True))
    if voters and default.isdigit() and int(default) > voters:
        yield Fault(
            ("write_concern", "default"),
            f"is {default}, but only {voters} nodes have a vote",
            f"write a number from 1 to {voters}, majority or all",
        )


def default_failover_s(heartbeat_s: float) -> float:
    """Return timeouts.failover for a config without that key. It is valid with any other timeouts."""
    return max(Timeouts().failover_s, HEARTBEATS_MIN * heartbeat_s)


def _check_failover(draft: Draft) -> Iterator[Fault]:
    """Check that timeouts.failover lasts several heartbeats, and is at most timeouts.unhealthy or its own default."""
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
        wrong = f"{duration_text(failover_s)} is above timeouts.unhealthy ({duration_text(unhealthy_s)})"
        yield Fault(("timeouts", "failover"), wrong, "lower it, or raise timeouts.unhealthy")


def _check_timeout_order(draft: Draft) -> Iterator[Fault]:
    """Check that heartbeat < suspect < unhealthy."""
    timeouts = draft.get("timeouts", {})
    for smaller, larger, why in _ORDERED:
        low = timeouts.get(f"{smaller}_s")
        high = timeouts.get(f"{larger}_s")
        if low is not None and high is not None and low >= high:
            wrong = f"{duration_text(low)} is not below timeouts.{larger} ({duration_text(high)}): {why}"
            yield Fault(("timeouts", smaller), wrong, f"lower it, or raise timeouts.{larger}")
