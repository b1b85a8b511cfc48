"""Replace a node's signing key: the steps of ``replicad-cli keys rotate``, and what to do between them.

:mod:`replicad.security.key_rotation` changes the key files. :mod:`replicad.storage.signatures` finds up to which offset
a key has signed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from replicad.admin.status import Ask, ask_all, reaches_size
from replicad.client import Status
from replicad.config.model import Config, Node
from replicad.errors import CommandRefused, ExitCode, Forbidden, ServiceError, Unauthorized
from replicad.security.key_rotation import KeyFiles
from replicad.security.keyring import node_key
from replicad.security.signing_key import Signer
from replicad.storage.signatures import last_signed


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
    def node(self) -> Node:
        return self.config.this_node

    @property
    def newest(self) -> Signer:
        return self.following or self.current

    @property
    def signs_with(self) -> str | None:
        """The id of the key that the daemon signs with; None if unknown."""
        own = self.statuses.get(self.node.name)
        return own.key_id or None if own else None

    @property
    def old_lines(self) -> list[str]:
        """The public keys of ``old``."""
        return [self.files.old_signer(path).verifier.line for path in self.old.values()]

    @property
    def still_valid(self) -> list[str]:
        """The former public keys that have no `until` yet."""
        return [line for line in self.node.signing_keys if line != self.current.verifier.line]

    @property
    def state(self) -> str:
        if self.following:
            return "prepared"
        return "activated" if self.old or self.still_valid else "steady"

    @property
    def unaware(self) -> list[str]:
        """The nodes that answer, but whose config lacks the newest key of this node or one that is still valid."""
        return self._lacking({(_key_id(line), None) for line in (self.newest.verifier.line, *self.node.signing_keys)})

    @property
    def lacking_until(self) -> list[str]:
        """The nodes that answer, but whose config lacks the `until` of a former key of this node."""
        return self._lacking({(_key_id(former.public_key), former.until) for former in self.node.former_keys})

    def _lacking(self, wanted: set[tuple[str, int | None]]) -> list[str]:
        """Return the nodes that answer, but whose config lacks one of these keys of this node."""
        return [
            name
            for name, status in self.statuses.items()
            if not wanted
            <= {(key.key_id, key.until) for each in status.nodes if each.name == self.node.name for key in each.keys}
        ]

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
        newest, known = self.newest.verifier.line, {each.public_key: each.until for each in self.node.former_keys}
        former_keys: list[dict[str, object]] = []
        for line in dict.fromkeys([self.current.verifier.line, *self.old_lines, self.node.public_key, *known]):
            until = (self.untils or {}).get(line, known.get(line))
            if line != newest:
                former_keys.append({"public_key": line} if until is None else {"public_key": line, "until": until})
        return {"public_key": newest, "former_keys": former_keys}


async def fetch_view(
    config: Config, files: KeyFiles, ask: Ask, addresses: Mapping[str, str], *, options: str, timeout_s: float
) -> KeyView:
    """Read the key files and ask every node; ``addresses`` are by name. Raises a node's refusal of the credentials."""
    current, following, old = files.current(), files.following(), files.old()
    answers, statuses, unreachable = await ask_all(ask, addresses.values()), dict[str, Status](), dict[str, str]()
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
    name, command = view.node.name, f"replicad-cli keys rotate {{}} {view.options}"
    activate, retire = command.format("activate"), command.format("retire")
    if view.untils is not None:
        text = f"{view.edit_configs}; reload every node; then the rotation is complete"
    elif view.following is not None:
        if view.following.verifier.line not in view.node.signing_keys:
            text = f"{view.edit_configs}; reload every node; then run: {activate}"
        elif unaware := view.unaware:
            text = f"{view.edit_configs}; reload {_join_names(unaware)}; then run: {activate}"
        else:
            text = f"all nodes that answer have the new key; run: {activate}"
    elif view.state == "activated":
        if view.signs_with is None:
            text = f"start {name}; then run: {retire}"
        elif view.signs_with != view.current.key_id:
            text = f"reload {name}, or restart it if systemd provides its key as a credential; then run: {retire}"
        else:
            text = f"{name} signs with the new key; run: {retire}"
    elif late := view.lacking_until:
        text = f"{view.edit_configs}; reload {_join_names(late)}; then the rotation is complete"
    else:
        text = f"nothing; to start a rotation, run: {command.format('prepare')}"
    return text


def _key_id(line: str) -> str:
    return line.split("+")[1]


def _join_names(names: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))


async def _status(view: KeyView) -> KeyView:
    # After `retire`, the old key file is deleted, but the configs may still lack `until`: show it again.
    is_retired = view.state == "activated" and not view.old and view.signs_with == view.current.key_id
    return replace(view, untils=_last_signed(view)) if is_retired and await view.has_all_records() else view


async def _prepare(view: KeyView) -> KeyView:
    if view.state == "steady":
        view.files.prepare()
    return view.reloaded()


async def _activate(view: KeyView) -> KeyView:
    following = view.following
    if following is None:
        if view.state == "steady":
            raise _refused("there is no next key", f"replicad-cli keys rotate prepare {view.options}")
        return view
    if following.verifier.line not in view.node.signing_keys:
        raise _refused(f"this node's config does not have the new key {following.key_id}", next_step(view))
    if view.unaware:
        names = ", ".join(view.unaware)
        raise _refused(
            f"the new key {following.key_id}, or an older one, is not in the config of {names}", next_step(view)
        )
    answering = sum(node.name in view.statuses for node in view.config.nodes if node.voter)
    if answering < view.config.commit_quorum:
        silent = "; ".join(f"{name}: {reason}" for name, reason in view.unreachable.items())
        raise _refused(
            f"only {answering} of {view.config.voters} voters answer, so it is unknown whether a majority has the new "
            f"key ({silent})",
            "start the other nodes or repair their network, then run this command again",
        )
    view.files.activate()
    return view.reloaded()


async def _retire(view: KeyView) -> KeyView:
    if view.following is not None:
        raise _refused("the next key is not in use yet", f"replicad-cli keys rotate activate {view.options}")
    if view.state == "steady":
        return view
    if view.signs_with != view.current.key_id:
        raise _refused(f"{view.node.name} may still sign with the old key", next_step(view))
    if not await view.has_all_records():
        raise CommandRefused(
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


def _refused(reason: str, remedy: str) -> CommandRefused:
    return CommandRefused(f"{reason}; nothing was changed", exit_code=ExitCode.CONFIG, remedy=remedy)
