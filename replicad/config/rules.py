"""The rules between the keys of a config, and the overrides from the environment.

An invalid value is absent from a draft. A rule that needs it is skipped, because that error is reported already.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial

from replicad.address import is_loopback, join_address, split_address
from replicad.config.limits import Timeouts
from replicad.config.sections import Draft, Fault, Path, path_text
from replicad.config.values import BadValue, Duration, shown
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
    rules = (_nodes, _this_node, _votes, _loopback, _mutual, _metrics, _write_concern, _order, _failover)
    return [fault for rule in rules for fault in rule(draft)]


def read_environment(draft: Draft, env: Mapping[str, str]) -> tuple[Draft, list[Fault]]:
    """Return the fields that the environment overrides, and an error for every invalid variable.

    An empty variable is an error: a node must not accept all calls because a script failed to set the token.
    """
    overrides: Draft = {}
    faults = []
    for variable, field, read in (
        ("PORT", "listen", partial(_listen_at, draft.get("listen"))),
        ("AUTH_TOKEN", "auth_token", _token),
    ):
        try:
            if variable in env and (value := read(env[variable])) is not None:
                overrides[field] = value
        except BadValue as bad:
            faults.append(Fault((), bad.wrong, bad.remedy, variable=variable))
    return overrides, faults


def _listen_at(listen: str | None, port: str) -> str | None:
    if re.fullmatch(r"[0-9]{1,5}", port) is None or not 1 <= int(port) <= 65535:
        raise BadValue(f"{shown(port)} is not a port", "set a number from 1 to 65535, or unset it")
    split = split_address(listen) if listen else None
    return join_address(split[0], int(port)) if split else None


def _token(token: str) -> str:
    remedy = f"set {TOKEN_CHARS_MIN} to {TOKEN_CHARS_MAX} printable ASCII characters without spaces, or unset it"
    if not TOKEN_CHARS_MIN <= len(token) <= TOKEN_CHARS_MAX:
        raise BadValue(f"the token has {len(token)} characters", remedy)
    if re.fullmatch(r"[!-~]+", token) is None:
        raise BadValue("the token contains white space or characters that are not printable ASCII", remedy)
    return token


def _nodes(draft: Draft) -> Iterator[Fault]:
    """Check that names, addresses and keys are unique, and that each key has the name of its node."""
    keys = []
    for field in ("nodes", "former_nodes"):
        for index, node in enumerate(draft.get(field, ())):
            own_keys = list(_keys(node, (field, index)))
            keys += own_keys
            for path, line in own_keys:
                if "name" in node and (name := parse_vkey(line).name) != node["name"]:
                    remedy = f"copy the line that `replicad-cli keys show` prints on {node['name']}"
                    yield Fault(path, f"is the key of {shown(name)}, not of {node['name']}", remedy)
    names = [*_values(draft, "nodes", "name"), *_values(draft, "former_nodes", "name")]
    yield from _distinct(names, str, "give every node a unique name, also among former_nodes")
    yield from _distinct(_values(draft, "nodes", "address"), _canonical_address, "give every node a unique address")
    yield from _distinct(keys, _bare_key, "create a key on every node: replicad-cli keys generate NODE")


def _keys(node: Draft, path: Path) -> Iterator[tuple[Path, str]]:
    """Yield the public keys of a node or former node with their paths, newest first."""
    if "public_key" in node:
        yield (*path, "public_key"), node["public_key"]
    for field in ("former_keys", "keys"):
        for index, key in enumerate(node.get(field, ())):
            yield from _keys(key, (*path, field, index))


def _values(draft: Draft, of: str, field: str) -> list[tuple[Path, str]]:
    """Return the values of a field in the list ``of`` with their paths, without empty ones."""
    return [((of, index, field), node[field]) for index, node in enumerate(draft.get(of, ())) if node.get(field)]


def _votes(draft: Draft) -> Iterator[Fault]:
    """Check that at least one node has a vote, and that a master has one."""
    nodes: list[Draft] = draft.get("nodes", [])
    if nodes and not any(node.get("voter", True) for node in nodes):
        yield Fault(("nodes", 0, "voter"), "is false for every node", "give at least one node a vote")
        return
    for index, node in enumerate(nodes):
        if draft.get("role") == "master" and node.get("name") == draft.get("node") and not node.get("voter", True):
            wrong = f"is false, and {draft['node']} is the master"
            yield Fault(("nodes", index, "voter"), wrong, "give it a vote, or make a node with a vote the master")


def _this_node(draft: Draft) -> Iterator[Fault]:
    nodes: list[Draft] = draft.get("nodes", [])
    names = [node["name"] for node in nodes if "name" in node]
    if "node" in draft and names and len(names) == len(nodes) and draft["node"] not in names:
        wrong = f"{draft['node']} is not under nodes ({', '.join(names)})"
        yield Fault(("node",), wrong, "use one of these names, or add the node")


def _distinct(values: list[tuple[Path, str]], canonical: Callable[[str], str], remedy: str) -> Iterator[Fault]:
    first_with: dict[str, Path] = {}
    for path, value in values:
        first = first_with.setdefault(canonical(value), path)
        if first != path:
            yield Fault(path, f"is the same as {path_text(first)}", remedy)


def _canonical_address(address: str) -> str:
    host, port = split_address(address) or ("", 0)
    return join_address("127.0.0.1" if host.lower() == "localhost" else host.lower(), port)


def _bare_key(line: str) -> str:
    return line.split("+", 2)[2]  # base64 has "+" too


def _listening(draft: Draft) -> list[tuple[Path, str]]:
    """Return the addresses that the node listens on, with their paths."""
    found: list[tuple[Path, str]] = [
        (("listen",), draft.get("listen", "")),
        (("tls", "mutual_listen"), (draft.get("tls") or {}).get("mutual_listen", "")),
        (("metrics", "listen"), (draft.get("metrics") or {}).get("listen", "")),
    ]
    return [(path, address) for path, address in found if address]


def _metrics(draft: Draft) -> Iterator[Fault]:
    """Check that the metrics have a port of their own."""
    faults = _distinct(_listening(draft), _canonical_address, "use another port, such as 9469")
    return (fault for fault in faults if fault.path[0] == "metrics")


def _loopback(draft: Draft) -> Iterator[Fault]:
    if draft.get("tls") is not None:
        return
    for path, address in [*_listening(draft), *_values(draft, "nodes", "address")]:
        host, _ = split_address(address) or ("localhost", 0)
        if not is_loopback(host):
            yield Fault(
                path,
                f"{shown(host)} is not a loopback address, which is not allowed without TLS",
                "add the section tls; to create certificates, run `replicad-cli pki init` and, for each node,"
                " `replicad-cli pki issue node NAME --host HOST`",
            )


def _mutual(draft: Draft) -> Iterator[Fault]:
    """Check that with TLS every node has a unique mutual address, and without TLS none has."""
    tls, mutual_addresses = draft.get("tls"), _values(draft, "nodes", "mutual_address")
    if tls is None:
        for path, _ in mutual_addresses:
            yield Fault(path, "needs TLS, and there is no section tls", "add the section, or remove this key")
        return
    for index, node in enumerate(draft.get("nodes", ())):
        if node.get("mutual_address") == "":
            wrong = "is missing, and with TLS the nodes connect to each other there"
            remedy = "add HOST:PORT, where others reach that node's tls.mutual_listen"
            yield Fault(("nodes", index, "mutual_address"), wrong, remedy)
    yield from _distinct(mutual_addresses, _canonical_address, "give every node a unique mutual address")
    taken = {_canonical_address(address): path for path, address in _values(draft, "nodes", "address")}
    for path, address in mutual_addresses:
        if (other := taken.get(_canonical_address(address))) is not None:
            wrong = f"is the same as {path_text(other)}, which accepts calls without a certificate"
            yield Fault(path, wrong, "use another port")
    listen, mutual_listen = draft.get("listen"), tls.get("mutual_listen")
    if listen and mutual_listen and _canonical_address(listen) == _canonical_address(mutual_listen):
        wrong = "is the same as listen, which accepts calls without a certificate"
        yield Fault(("tls", "mutual_listen"), wrong, "use another port")
    if "warn_days" in tls and "notice_days" in tls and tls["warn_days"] > tls["notice_days"]:
        wrong = f"tls.warn_days ({tls['warn_days']}) is above tls.notice_days ({tls['notice_days']})"
        yield Fault(("tls", "warn_days"), wrong, "lower tls.warn_days, or raise tls.notice_days")


def _write_concern(draft: Draft) -> Iterator[Fault]:
    default = draft.get("write_concern", {}).get("default", "")
    voters = sum(node.get("voter", True) for node in draft.get("nodes", []))
    if voters and default.isdigit() and int(default) > voters:
        yield Fault(
            ("write_concern", "default"),
            f"is {default}, but only {voters} nodes have a vote",
            f"write a number from 1 to {voters}, majority or all",
        )


def default_failover_s(heartbeat_s: float) -> float:
    """Return timeouts.failover for a config without that key. It is valid with any other timeouts."""
    return max(Timeouts().failover_s, HEARTBEATS_MIN * heartbeat_s)


def _failover(draft: Draft) -> Iterator[Fault]:
    timeouts, show = draft.get("timeouts", {}), Duration("", at_most=0).show
    heartbeat_s, failover_s, unhealthy_s = (
        timeouts.get(f"{name}_s") for name in ("heartbeat", "failover", "unhealthy")
    )
    if heartbeat_s is None or failover_s is None:
        return
    if failover_s < HEARTBEATS_MIN * heartbeat_s:
        wrong = f"{show(failover_s)} is less than {HEARTBEATS_MIN} times timeouts.heartbeat ({show(heartbeat_s)})"
        yield Fault(("timeouts", "failover"), wrong, "raise it, or lower timeouts.heartbeat")
    if unhealthy_s is not None and failover_s > max(unhealthy_s, default_failover_s(heartbeat_s)):
        wrong = f"{show(failover_s)} is above timeouts.unhealthy ({show(unhealthy_s)})"
        yield Fault(("timeouts", "failover"), wrong, "lower it, or raise timeouts.unhealthy")


def _order(draft: Draft) -> Iterator[Fault]:
    timeouts, show = draft.get("timeouts", {}), Duration("", at_most=0).show
    for smaller, larger, why in _ORDERED:
        low, high = timeouts.get(f"{smaller}_s"), timeouts.get(f"{larger}_s")
        if low is not None and high is not None and low >= high:
            wrong = f"{show(low)} is not below timeouts.{larger} ({show(high)}): {why}"
            yield Fault(("timeouts", smaller), wrong, f"lower it, or raise timeouts.{larger}")
