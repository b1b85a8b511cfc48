"""Signing key rotation: the steps of ``replicad-cli keys rotate`` and the operator instructions between them.

A node rejects a batch unless the signing key is listed in its config, so the steps must run in this order:

1. ``prepare`` generates the new key. The operator then adds the public key to every node's config.
2. ``activate`` checks that the nodes have loaded the public key and moves the private key into the key file. The
   operator then reloads the node.
3. ``retire`` finds the end offset of the last batch signed with the old key. The operator sets the old key's `until` to
   this offset in every config, which makes the key valid only for existing records.

Progress is derived from the key files, the config and the nodes' statuses (:class:`KeyView`) rather than stored, so
every step is idempotent. In this module, a "line" is a public key in config format: NAME+ID+KEY.

:mod:`replicad.security.key_rotation` modifies the key files, and :mod:`replicad.storage.signatures` finds the last
offset signed with a key.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path

from replicad.admin.status import StatusFetcher, fetch_statuses, reaches_size
from replicad.client import Status
from replicad.config.model import Config, NodeEntry
from replicad.errors import CommandRejected, ExitCode, Forbidden, ServiceError, Unauthorized
from replicad.security.key_rotation import KeyFiles
from replicad.security.keyring import node_key
from replicad.security.signing_key import Signer
from replicad.storage.signatures import last_signed


class RotationState(StrEnum):
    """The stage that a rotation has reached."""

    STEADY = "steady"  # no rotation in progress
    PREPARED = "prepared"  # the next key exists but is not yet in the key file
    ACTIVATED = "activated"  # the new key is in place, but an old key is still on disk or has no `until`


@dataclass(frozen=True, slots=True)
class KeyView:
    """The state of a key rotation: the rotating node's keys and the status of all nodes.

    ``old`` lists the files of former keys that have not yet been deleted, indexed by key ID. Every node appears in
    either ``statuses`` or ``unreachable``.
    """

    config: Config
    files: KeyFiles
    current: Signer
    following: Signer | None  # the next key, between `prepare` and `activate`
    old: Mapping[str, Path]
    statuses: Mapping[str, Status]
    unreachable: Mapping[str, str]  # error messages, by node name
    options: str  # --config and --key, for the next command
    has_all_records: Callable[[], Awaitable[bool]]  # waits for this node to reach the largest reported log size
    untils: Mapping[str, int] | None = None  # the new `until` of former keys, by public key; None before `retire`

    @property
    def node(self) -> NodeEntry:
        return self.config.this_node

    @property
    def newest(self) -> Signer:
        """The key with which the node will sign when the rotation is complete."""
        return self.following or self.current

    @property
    def signs_with(self) -> str | None:
        """The ID of the daemon's current signing key, or None if unknown."""
        status = self.statuses.get(self.node.name)
        if status is None or not status.key_id:
            return None
        return status.key_id

    @property
    def old_lines(self) -> list[str]:
        """The public keys of the files in ``old``."""
        return [self.files.old_signer(path).verifier.line for path in self.old.values()]

    @property
    def still_valid(self) -> list[str]:
        """The former public keys that have no `until` yet."""
        return [line for line in self.node.signing_keys if line != self.current.verifier.line]

    @property
    def state(self) -> RotationState:
        if self.following:
            return RotationState.PREPARED
        if self.old or self.still_valid:
            return RotationState.ACTIVATED
        return RotationState.STEADY

    @property
    def unaware(self) -> list[str]:
        """The reachable nodes whose running config is missing this node's newest key or any of its other valid keys."""
        return self._nodes_missing(
            {(_key_id(line), None) for line in (self.newest.verifier.line, *self.node.signing_keys)}
        )

    @property
    def missing_until(self) -> list[str]:
        """The reachable nodes whose running config is missing the `until` offset for any of this node's former keys."""
        return self._nodes_missing({(_key_id(former.public_key), former.until) for former in self.node.former_keys})

    def _nodes_missing(self, keys: set[tuple[str, int | None]]) -> list[str]:
        """Return the reachable nodes that have not loaded all the given (key ID, until) pairs for this node."""
        missing = []
        for name, status in self.statuses.items():
            known: set[tuple[str, int | None]] = set()
            for node in status.nodes:
                if node.name == self.node.name:
                    known.update((key.key_id, key.until) for key in node.keys)
            if not keys.issubset(known):
                missing.append(name)
        return missing

    @property
    def edit_configs(self) -> str:
        """The message that tells the operator how to update the configs."""
        return (
            f"in every node's config, set public_key and former_keys of {self.node.name} as shown by "
            f"`replicad-cli keys rotate status {self.options}`"
        )

    def reloaded(self) -> KeyView:
        """Return a copy with the key files reread from disk."""
        files = self.files
        return replace(self, current=files.current(), following=files.following(), old=files.old())

    @property
    def entry(self) -> dict[str, object]:
        """This node's public_key and former_keys, as they should appear in every config."""
        newest = self.newest.verifier.line
        configured = {key.public_key: key.until for key in self.node.former_keys}
        untils = {**configured, **(self.untils or {})}
        # Keep every key found in the files or the config, because any of them may have signed records.
        lines = [self.current.verifier.line, *self.old_lines, self.node.public_key, *configured]
        former_keys = []
        for line in dict.fromkeys(lines):  # deduplicate, preserving order
            if line == newest:
                continue
            former_key: dict[str, object] = {"public_key": line}
            if untils.get(line) is not None:
                former_key["until"] = untils[line]
            former_keys.append(former_key)
        return {"public_key": newest, "former_keys": former_keys}


async def fetch_view(
    config: Config,
    files: KeyFiles,
    fetch_status: StatusFetcher,
    addresses: Mapping[str, str],
    *,
    options: str,
    timeout_s: float,
) -> KeyView:
    """Read the key files and query every node for its configured keys.

    Args:
        config: The config of the node whose key is being rotated.
        files: The node's key files.
        fetch_status: Fetches the status of the node at an address.
        addresses: Node addresses, keyed by name.
        options: The command-line options to include in suggested commands.
        timeout_s: How long a step may wait for this node to catch up.

    Raises:
        Unauthorized, Forbidden: A node rejected the operator's credentials.
    """
    current = files.current()
    following = files.following()
    old = files.old()
    responses = await fetch_statuses(fetch_status, addresses.values())
    statuses = dict[str, Status]()
    unreachable = dict[str, str]()
    for name, address in addresses.items():
        response = responses[address]
        if isinstance(response, Unauthorized | Forbidden):
            raise response
        if isinstance(response, ServiceError):
            unreachable[name] = response.message
        elif (response.cluster, response.node) == (config.cluster, name):
            statuses[name] = response
        else:
            unreachable[name] = f"{address} is {response.node} of cluster {response.cluster}"

    async def has_all_records() -> bool:
        size = max(status.size for status in statuses.values())
        return await reaches_size(fetch_status, addresses[config.node], size, within_s=timeout_s)

    return KeyView(config, files, current, following, old, statuses, unreachable, options, has_all_records)


def next_step(view: KeyView) -> str:
    """Return the next step for the operator."""
    if view.untils is not None:
        return f"{view.edit_configs}; reload every node; then the rotation is complete"
    if view.state is RotationState.PREPARED:
        return _step_before_activate(view)
    if view.state is RotationState.ACTIVATED:
        return _step_before_retire(view)
    if late := view.missing_until:
        return f"{view.edit_configs}; reload {_join_names(late)}; then the rotation is complete"
    return f"nothing; to start a rotation, run: replicad-cli keys rotate prepare {view.options}"


def _step_before_activate(view: KeyView) -> str:
    """Return instructions for distributing the new public key to all nodes."""
    activate = f"replicad-cli keys rotate activate {view.options}"
    if view.newest.verifier.line not in view.node.signing_keys:
        return f"{view.edit_configs}; reload every node; then run: {activate}"
    if unaware := view.unaware:
        return f"{view.edit_configs}; reload {_join_names(unaware)}; then run: {activate}"
    return f"all reachable nodes have the new key; run: {activate}"


def _step_before_retire(view: KeyView) -> str:
    """Return instructions for switching the daemon to the new key."""
    name = view.node.name
    retire = f"replicad-cli keys rotate retire {view.options}"
    if view.signs_with is None:
        return f"start {name}; then run: {retire}"
    if view.signs_with != view.current.key_id:
        return f"reload {name}, or restart it if systemd provides its key as a credential; then run: {retire}"
    return f"{name} signs with the new key; run: {retire}"


def _key_id(line: str) -> str:
    _name, key_id, _key = line.split("+", 2)
    return key_id


def _join_names(names: Sequence[str]) -> str:
    """Format names as ``a, b and c``."""
    if len(names) == 1:
        return names[0]
    return f"{', '.join(names[:-1])} and {names[-1]}"


async def _status(view: KeyView) -> KeyView:
    """Run the read-only `status` step.

    If `retire` has deleted the old key file but the config has not been updated yet, the `until` offsets are recomputed
    so that they can be displayed again.
    """
    is_retired = view.state is RotationState.ACTIVATED and not view.old and view.signs_with == view.current.key_id
    if is_retired and await view.has_all_records():
        return replace(view, untils=_last_signed(view))
    return view


async def _prepare(view: KeyView) -> KeyView:
    """Generate the new signing key, unless a rotation is already in progress."""
    if view.state is RotationState.STEADY:
        view.files.prepare()
    return view.reloaded()


async def _activate(view: KeyView) -> KeyView:
    """Install the key generated by ``prepare`` as the node's signing key.

    Raises CommandRejected unless a majority of voters is reachable and every reachable node has loaded the public key.
    """
    following = view.following
    if following is None:
        if view.state is RotationState.STEADY:
            raise _rejection("no new key has been prepared", f"replicad-cli keys rotate prepare {view.options}")
        return view  # already activated
    if following.verifier.line not in view.node.signing_keys:
        raise _rejection(f"this node's config does not list the new key {following.key_id}", next_step(view))
    if view.unaware:
        names = ", ".join(view.unaware)
        raise _rejection(
            f"the config of {names} is missing the new key {following.key_id} or an earlier key", next_step(view)
        )
    responding = sum(1 for node in view.config.nodes if node.voter and node.name in view.statuses)
    if responding < view.config.commit_quorum:
        silent = "; ".join(f"{name}: {reason}" for name, reason in view.unreachable.items())
        raise _rejection(
            f"cannot confirm that a majority has the new key: only {responding} of {view.config.voters} voters "
            f"responded ({silent})",
            "start the other nodes or restore connectivity, then run this command again",
        )
    view.files.activate()
    return view.reloaded()


async def _retire(view: KeyView) -> KeyView:
    """Compute each old key's `until` offset, which marks the end of the records signed with that key.

    Raises CommandRejected if the node may still be signing with an old key or has not received all records. In either
    case, the offsets could still change.
    """
    if view.following is not None:
        raise _rejection("the new key has not been activated yet", f"replicad-cli keys rotate activate {view.options}")
    if view.state is RotationState.STEADY:
        return view
    if view.signs_with != view.current.key_id:
        raise _rejection(
            f"cannot finish the rotation: {view.node.name} may still sign with the old key", next_step(view)
        )
    if not await view.has_all_records():
        raise CommandRejected(
            f"cannot finish the rotation: {view.node.name} is still missing records, which may be signed with the old "
            "key; nothing was changed",
            remedy="wait until the node is in sync, then run this command again",
        )
    return replace(view, untils=_last_signed(view))


def delete_retired_keys(view: KeyView) -> None:
    """Delete the old key files. Call this after ``retire``, once the `until` offsets have been displayed."""
    if view.untils is not None:
        for path in view.old.values():
            view.files.remove(path)


#: The rotation steps by name. All are idempotent.
STEPS: dict[str, Callable[[KeyView], Awaitable[KeyView]]] = {
    "status": _status,
    "prepare": _prepare,
    "activate": _activate,
    "retire": _retire,
}


def _last_signed(view: KeyView) -> dict[str, int]:
    """Map each old public key to the end offset of the last batch that it signed."""
    settled = {former.public_key for former in view.node.former_keys if former.until is not None}
    lines = [line for line in dict.fromkeys([*view.old_lines, *view.still_valid]) if line not in settled]
    keys = {line: node_key(line) for line in lines}
    config = view.config
    directory = Path(config.data_dir)
    ends = last_signed(directory, cluster=config.cluster, node=config.node, keys=list(keys.values()))
    return {line: ends[key.key_id] for line, key in keys.items()}


def _rejection(reason: str, remedy: str) -> CommandRejected:
    return CommandRejected(f"{reason}; nothing was changed", exit_code=ExitCode.CONFIG, remedy=remedy)
