"""Replace a node's signing key: the steps of ``replicad-cli keys rotate``, and what to do between them.

Nodes refuse batches that are signed with a key that their config lacks. So the order is (docs/understand/adr/0021):

1. ``prepare`` creates the next key. The operator adds its public key to the config of every node.
2. ``activate`` checks that the nodes know that key, and moves it into the key file. The operator reloads the node.
3. ``retire`` finds the offset up to which the old key has signed. The operator writes it into every config as that
   key's `until`. The old key then still verifies the old records, but no new ones.

No progress is stored. Each step derives it from the key files, the config and the nodes' answers (:class:`KeyView`), so
each can be repeated. A *line* is a public key as the config has it: NAME+ID+KEY.

:mod:`replicad.security.key_rotation` changes the key files. :mod:`replicad.storage.signatures` finds up to which offset
a key has signed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path

from replicad.admin.status import Ask, ask_all, reaches_size
from replicad.client import Status
from replicad.config.model import Config, NodeEntry
from replicad.errors import CommandRejected, ExitCode, Forbidden, ServiceError, Unauthorized
from replicad.security.key_rotation import KeyFiles
from replicad.security.keyring import node_key
from replicad.security.signing_key import Signer
from replicad.storage.signatures import last_signed


class RotationState(StrEnum):
    """How far a rotation has come."""

    STEADY = "steady"  # none is under way
    PREPARED = "prepared"  # the next key exists, but is not in the key file yet
    ACTIVATED = "activated"  # it is, but an old key still has a file or lacks its `until`


@dataclass(frozen=True, slots=True)
class KeyView:
    """The keys of a node, and the answers of all nodes.

    ``old`` has the former keys that still have a file, by id. Every node is in ``statuses`` or ``unreachable``.
    """

    config: Config
    files: KeyFiles
    current: Signer
    following: Signer | None  # the next key, between `prepare` and `activate`
    old: Mapping[str, Path]
    statuses: Mapping[str, Status]
    unreachable: Mapping[str, str]  # the reasons by node
    options: str  # --config and --key, for the next command
    has_all_records: Callable[[], Awaitable[bool]]  # waits until this node has as many records as any other had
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
        """The id of the key that the daemon signs with; None if unknown."""
        status = self.statuses.get(self.node.name)
        if status is None or not status.key_id:
            return None
        return status.key_id

    @property
    def old_lines(self) -> list[str]:
        """The public keys of ``old``."""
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
        """The nodes that answer, but whose config lacks the newest key of this node or one that is still valid."""
        return self._nodes_lacking(
            {(_key_id(line), None) for line in (self.newest.verifier.line, *self.node.signing_keys)}
        )

    @property
    def lacking_until(self) -> list[str]:
        """The nodes that answer, but whose config lacks the `until` of a former key of this node."""
        return self._nodes_lacking({(_key_id(former.public_key), former.until) for former in self.node.former_keys})

    def _nodes_lacking(self, keys: set[tuple[str, int | None]]) -> list[str]:
        """Return the nodes that answer, but whose config lacks one of these keys of this node: (id, until)."""
        lacking = []
        for name, status in self.statuses.items():
            known: set[tuple[str, int | None]] = set()
            for node in status.nodes:
                if node.name == self.node.name:
                    known.update((key.key_id, key.until) for key in node.keys)
            if not keys.issubset(known):
                lacking.append(name)
        return lacking

    @property
    def edit_configs(self) -> str:
        """The instruction to edit the configs."""
        return (
            f"in every node's config, set public_key and former_keys of {self.node.name} as "
            f"`replicad-cli keys rotate status {self.options}` shows them"
        )

    def reloaded(self) -> KeyView:
        """Return the state after a change of the key files."""
        files = self.files
        return replace(self, current=files.current(), following=files.following(), old=files.old())

    @property
    def entry(self) -> dict[str, object]:
        """public_key and former_keys for every node's config."""
        newest = self.newest.verifier.line
        configured = {key.public_key: key.until for key in self.node.former_keys}
        untils = {**configured, **(self.untils or {})}
        # Every key that the files or the config know must stay, because it may have signed records.
        lines = [self.current.verifier.line, *self.old_lines, self.node.public_key, *configured]
        former_keys = []
        for line in dict.fromkeys(lines):  # each once, in this order
            if line == newest:
                continue
            former_key: dict[str, object] = {"public_key": line}
            if untils.get(line) is not None:
                former_key["until"] = untils[line]
            former_keys.append(former_key)
        return {"public_key": newest, "former_keys": former_keys}


async def fetch_view(
    config: Config, files: KeyFiles, ask: Ask, addresses: Mapping[str, str], *, options: str, timeout_s: float
) -> KeyView:
    """Read the key files, and ask every node which keys it knows.

    Args:
        config: The config of the node whose key is replaced.
        files: Its key files.
        ask: Fetches the status of the node at an address.
        addresses: The address of each node, by its name.
        options: The options of the command line, to repeat them in the instructions.
        timeout_s: How long a step may wait for this node to catch up.

    Raises:
        Unauthorized, Forbidden: A node refuses the operator's credentials.
    """
    current = files.current()
    following = files.following()
    old = files.old()
    answers = await ask_all(ask, addresses.values())
    statuses = dict[str, Status]()
    unreachable = dict[str, str]()
    for name, address in addresses.items():
        answer = answers[address]
        if isinstance(answer, Unauthorized | Forbidden):
            raise answer
        if isinstance(answer, ServiceError):
            unreachable[name] = answer.message
        elif (answer.cluster, answer.node) == (config.cluster, name):
            statuses[name] = answer
        else:
            unreachable[name] = f"{address} is {answer.node} of cluster {answer.cluster}"

    async def has_all_records() -> bool:
        size = max(status.size for status in statuses.values())
        return await reaches_size(ask, addresses[config.node], size, within_s=timeout_s)

    return KeyView(config, files, current, following, old, statuses, unreachable, options, has_all_records)


def next_step(view: KeyView) -> str:
    """Return the next step for the operator."""
    if view.untils is not None:
        return f"{view.edit_configs}; reload every node; then the rotation is complete"
    if view.state is RotationState.PREPARED:
        return _step_before_activate(view)
    if view.state is RotationState.ACTIVATED:
        return _step_before_retire(view)
    if late := view.lacking_until:
        return f"{view.edit_configs}; reload {_join_names(late)}; then the rotation is complete"
    return f"nothing; to start a rotation, run: replicad-cli keys rotate prepare {view.options}"


def _step_before_activate(view: KeyView) -> str:
    """Return what the operator must do so that all nodes know the new key."""
    activate = f"replicad-cli keys rotate activate {view.options}"
    if view.newest.verifier.line not in view.node.signing_keys:
        return f"{view.edit_configs}; reload every node; then run: {activate}"
    if unaware := view.unaware:
        return f"{view.edit_configs}; reload {_join_names(unaware)}; then run: {activate}"
    return f"all nodes that answer have the new key; run: {activate}"


def _step_before_retire(view: KeyView) -> str:
    """Return what the operator must do so that the daemon signs with the new key."""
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
    """Return ``a, b and c``."""
    if len(names) == 1:
        return names[0]
    return f"{', '.join(names[:-1])} and {names[-1]}"


async def _status(view: KeyView) -> KeyView:
    """Change nothing. If `retire` has deleted the old key file but the config lacks `until`, find that again."""
    is_retired = view.state is RotationState.ACTIVATED and not view.old and view.signs_with == view.current.key_id
    if is_retired and await view.has_all_records():
        return replace(view, untils=_last_signed(view))
    return view


async def _prepare(view: KeyView) -> KeyView:
    """Create the next key, unless a rotation is under way."""
    if view.state is RotationState.STEADY:
        view.files.prepare()
    return view.reloaded()


async def _activate(view: KeyView) -> KeyView:
    """Move the next key into the key file.

    Raises CommandRejected unless all nodes that answer know that key, and a majority of the voters answers.
    """
    following = view.following
    if following is None:
        if view.state is RotationState.STEADY:
            raise _refusal("there is no next key", f"replicad-cli keys rotate prepare {view.options}")
        return view  # it is activated already
    if following.verifier.line not in view.node.signing_keys:
        raise _refusal(f"this node's config does not have the new key {following.key_id}", next_step(view))
    if view.unaware:
        names = ", ".join(view.unaware)
        raise _refusal(
            f"the new key {following.key_id}, or an older one, is not in the config of {names}", next_step(view)
        )
    answering = sum(1 for node in view.config.nodes if node.voter and node.name in view.statuses)
    if answering < view.config.commit_quorum:
        silent = "; ".join(f"{name}: {reason}" for name, reason in view.unreachable.items())
        raise _refusal(
            f"only {answering} of {view.config.voters} voters answer, so it is unknown whether a majority has the new "
            f"key ({silent})",
            "start the other nodes or repair their network, then run this command again",
        )
    view.files.activate()
    return view.reloaded()


async def _retire(view: KeyView) -> KeyView:
    """Find the `until` of the old keys. Raises CommandRejected while that offset could still rise."""
    if view.following is not None:
        raise _refusal("the next key is not in use yet", f"replicad-cli keys rotate activate {view.options}")
    if view.state is RotationState.STEADY:
        return view
    if view.signs_with != view.current.key_id:
        raise _refusal(f"{view.node.name} may still sign with the old key", next_step(view))
    if not await view.has_all_records():
        raise CommandRejected(
            f"{view.node.name} does not have all records yet, and the old key may have signed the "
            "missing ones; nothing was changed",
            remedy="wait until it is in sync, then run this command again",
        )
    return replace(view, untils=_last_signed(view))


def delete_retired_keys(view: KeyView) -> None:
    """Delete the old key files after the step ``retire``, once the operator has seen their `until` offsets."""
    if view.untils is not None:
        for path in view.old.values():
            view.files.remove(path)


#: The steps by name. Each can be repeated safely.
STEPS: dict[str, Callable[[KeyView], Awaitable[KeyView]]] = {
    "status": _status,
    "prepare": _prepare,
    "activate": _activate,
    "retire": _retire,
}


def _last_signed(view: KeyView) -> dict[str, int]:
    """Return for each old public key the end of the last batch that it has signed."""
    settled = {former.public_key for former in view.node.former_keys if former.until is not None}
    lines = [line for line in dict.fromkeys([*view.old_lines, *view.still_valid]) if line not in settled]
    keys = {line: node_key(line) for line in lines}
    config = view.config
    directory = Path(config.data_dir)
    ends = last_signed(directory, cluster=config.cluster, node=config.node, keys=list(keys.values()))
    return {line: ends[key.key_id] for line, key in keys.items()}


def _refusal(reason: str, remedy: str) -> CommandRejected:
    return CommandRejected(f"{reason}; nothing was changed", exit_code=ExitCode.CONFIG, remedy=remedy)
