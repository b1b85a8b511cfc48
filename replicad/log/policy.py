"""Policies: the keys that a verifier trusts, and how many cosignatures it requires.

A policy is a text with four kinds of lines::

    log KEY                  a key that may sign checkpoints in the name of the log
    witness NAME KEY         a key that may cosign; the witness is *met* if it has
    group NAME K NAME...     is met if K of these witnesses or groups are; K may be "any" or "all"
    quorum NAME              the witness or group that must be met, or "none"

A checkpoint is accepted if a key of the log has signed it and the quorum is met. In replicad's own policies, the
witnesses are the voting nodes, and each of them also has a line ``log``, because each can be the master.

Source: C2SP tlog-policy at commit 5ba5ee8.

A *checkpoint* is a size and Merkle root of the log that the nodes have signed. An *origin* is the name of a log in
checkpoints; a restore changes it. A *cosignature* is a voter's signature on a checkpoint, with a time.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from replicad.errors import BadSignatureError, KeyFileError, OutdatedPolicyError, VerificationError
from replicad.log.checkpoint import MAX_TEXT_BYTES, Checkpoint, cosigner_key
from replicad.log.public_key import COSIGNATURE, ED25519, Verifier, has_small_order, make_verifier, parse_vkey

NO_QUORUM = "none"
OUTDATED = "outdated"  # the check of an OutdatedPolicyError
MAX_LINES = 1000  # with keys and groups; 31 nodes in the middle of a key rotation need 157
CACHED_POLICIES = 4  # a program passes the same text with each receipt
CACHED_CHECKPOINTS = 4  # of each policy: concurrent receipts share a few checkpoints

_VOTERS = "replicad/voters"  # the group of all voters; no node can have this name


class Group(NamedTuple):
    """Witnesses or other groups, of which ``needed`` must be met."""

    needed: int
    members: tuple[str, ...]


class Cosigned(NamedTuple):
    """A checkpoint that a policy has accepted."""

    checkpoint: Checkpoint
    cosigners: Mapping[str, int]  # by node: the time of its cosignature, in seconds since 1970 UTC
    nodes: int  # in the policy


@dataclass(frozen=True, slots=True)
class Policy:
    """A parsed policy. Each group comes after its members, and each name is a member of one group at most."""

    logs: tuple[Verifier, ...]
    witnesses: Mapping[str, Verifier]
    groups: Mapping[str, Group]
    quorum: str
    _accepted: deque[Cosigned] = field(
        default_factory=lambda: deque(maxlen=CACHED_CHECKPOINTS), init=False, repr=False, compare=False
    )

    @property
    def cosigners(self) -> int:
        """The least number of cosignatures that can be enough."""
        least = dict.fromkeys(self.witnesses, 1)  # by name: the cosignatures that it takes to meet it
        for name, (needed, members) in self.groups.items():
            cheapest_first = sorted(least[member] for member in members)
            least[name] = sum(cheapest_first[:needed])
        return least.get(self.quorum, 0)

    def verify(self, checkpoint: Checkpoint) -> Cosigned:
        """Check the signatures. Lines of unknown keys are ignored; a wrong line of a known key is an error.

        Raises VerificationError for the check origin, signature, cosignature or quorum.
        """
        for cosigned in self._accepted.copy():  # another thread may append
            if cosigned.checkpoint == checkpoint:  # in all that is signed, and in all signatures
                break
        else:
            self._check_log_signature(checkpoint)
            cosigned = self.verify_cosignatures(checkpoint)
            self._accepted.append(cosigned)
        return cosigned._replace(cosigners=dict(cosigned.cosigners))  # a copy, which the caller may change

    def verify_cosignatures(self, checkpoint: Checkpoint) -> Cosigned:
        """Check only that enough nodes have cosigned, whatever the origin. Raises VerificationError."""
        met: set[str] = set()
        cosigners: dict[str, int] = {}
        for name, key in self.witnesses.items():
            for signature in checkpoint.signatures:
                if not signature.is_by(key):
                    continue
                if not checkpoint.has_cosignature(signature, key):
                    text = f"the cosignature of {key.name} is wrong: the checkpoint was changed"
                    raise BadSignatureError("cosignature", text)
                met.add(name)
                cosigners[_node_of(key)] = signature.time_s
        for name, (needed, members) in self.groups.items():
            if len(met.intersection(members)) >= needed:
                met.add(name)
        if self.quorum != NO_QUORUM and self.quorum not in met:
            raise VerificationError(
                "quorum",
                f"the policy requires cosignatures of {self.cosigners} nodes, and finds those of "
                f"{', '.join(cosigners) or 'none'}; use the policy of that time, or a proof that was made while these "
                "nodes ran",
            )
        nodes = {_node_of(key) for key in self.witnesses.values()}
        return Cosigned(checkpoint, cosigners, len(nodes))

    def lacks_signatures(self, checkpoint: Checkpoint) -> bool:
        """Return whether it refuses the checkpoint only because signatures of its keys are missing, not wrong.

        A client can then ask again for a checkpoint with more signatures.
        """
        try:
            self.verify(checkpoint)
        except VerificationError as error:
            is_signed = any(signature.is_by(key) for signature in checkpoint.signatures for key in self.logs)
            return error.check == "quorum" or (error.check == "signature" and not is_signed)
        return False

    def _check_log_signature(self, checkpoint: Checkpoint) -> None:
        """Raise VerificationError unless a key of the log has signed, and all lines of such keys are valid."""
        keys = [key for key in self.logs if key.name == checkpoint.origin]
        if not keys:
            known = ", ".join(sorted({key.name for key in self.logs}))
            text = f"the checkpoint is of the log {checkpoint.origin}, and the policy is for {known}"
            raise VerificationError("origin", f"{text}; a restore or accepted data loss changes the origin")
        signed = [(signature, key) for signature in checkpoint.signatures for key in keys if signature.is_by(key)]
        if not signed:
            text = "no key of the policy has signed the checkpoint; if keys have changed, use the policy of that time"
            raise VerificationError("signature", text)
        if not all(key.verify(signature.value, checkpoint.text.encode()) for signature, key in signed):
            raise BadSignatureError("signature", "the log's signature is wrong: the checkpoint was changed")


#: Returns the policy by which a checkpoint is judged. May raise VerificationError.
PolicyFor = Callable[[Checkpoint], Policy]


def verify_with_any(checkpoint: Checkpoint, policies: Iterable[PolicyFor]) -> Cosigned:
    """Return the result of the first policy that accepts the checkpoint, or raise the most specific rejection."""
    errors = []
    for policy_for in policies:
        try:
            return policy_for(checkpoint).verify(checkpoint)
        except VerificationError as error:
            errors.append(error)

    def specificity(error: VerificationError) -> tuple[bool, ...]:
        # "origin" only says that the policy is for another log.
        return isinstance(error, BadSignatureError), isinstance(error, OutdatedPolicyError), error.check != "origin"

    raise max(errors, key=specificity, default=VerificationError("signature", "it needs --policy or --config"))


def _node_of(key: Verifier) -> str:
    """Return the node of a key with the name replicad/CLUSTER/NODE; for another witness, the key's whole name."""
    return key.name.rpartition("/")[2] if key.name.startswith("replicad/") else key.name


def policy_text(origin: str, cluster: str, voters: Mapping[str, Sequence[Verifier]], *, cosigners: int) -> str:
    """Return the policy that requires so many of the voters. Each has its keys, of which any one counts."""
    lines = [f"log {make_verifier(origin, key.public_key).line}" for keys in voters.values() for key in keys]
    members = []
    for node, keys in voters.items():
        name = f"{_VOTERS}/{node}" if node == NO_QUORUM else node  # a node may be called "none", but a witness may not
        members.append(name)
        if len(keys) == 1:
            lines.append(f"witness {name} {cosigner_key(cluster, keys[0]).line}")
        elif keys:  # during a key rotation: a group, so that the node counts only once
            key_names = [f"{node}/{key.key_id.hex()}" for key in keys]
            for key_name, key in zip(key_names, keys, strict=True):
                lines.append(f"witness {key_name} {cosigner_key(cluster, key).line}")
            lines.append(f"group {name} any {' '.join(key_names)}")
    lines.append(f"group {_VOTERS} {cosigners} {' '.join(members)}")
    lines.append(f"quorum {_VOTERS}")
    return "".join(f"{line}\n" for line in lines)


def parse_policy(policy: str | bytes) -> Policy:
    """Parse a policy. Raises KeyFileError, which names the line."""
    if len(policy) > MAX_TEXT_BYTES:
        raise KeyFileError(f"invalid policy: it has more than {MAX_TEXT_BYTES} bytes")
    return _parse_text(policy if isinstance(policy, str) else policy.decode("utf-8", "replace"))


@lru_cache(maxsize=CACHED_POLICIES)
def _parse_text(text: str) -> Policy:
    parser = _Parser()
    for number, line in enumerate(text.split("\n"), start=1):
        words = line.split()
        if not words or words[0].startswith("#"):
            continue
        try:
            parser.add(words)
        except KeyFileError as exc:
            raise KeyFileError(f"invalid policy: line {number}: {exc}") from exc
    if not parser.logs or not parser.quorum:
        raise KeyFileError("invalid policy: it must have a log and a quorum; `replicad-cli policy` prints a valid one")
    return Policy(tuple(parser.logs), parser.witnesses, parser.groups, parser.quorum)


class _Parser:
    """The lines of a policy so far. All methods raise KeyFileError."""

    def __init__(self) -> None:
        self.logs: list[Verifier] = []
        self.witnesses: dict[str, Verifier] = {}
        self.groups: dict[str, Group] = {}
        self.quorum = ""
        self._members = Counter[str]()  # how often each name is a member of a group

    def add(self, words: list[str]) -> None:
        """Add a line, which is split into words."""
        if len(self.logs) + len(self.witnesses) + len(self.groups) >= MAX_LINES:
            raise KeyFileError(f"at most {MAX_LINES} keys and groups are allowed")
        match words:
            case ["log", key] | ["log", key, _]:  # the format allows a URL after a key
                self.logs.append(_parse_key(key, ED25519, self.logs))
            case ["witness", name, key] | ["witness", name, key, _]:
                self.witnesses[self._require_unused_name(name)] = _parse_key(key, COSIGNATURE, self.witnesses.values())
            case ["group", name, count, *members] if members:
                self.groups[self._require_unused_name(name)] = self._group(count, members)
            case ["quorum", name] if not self.quorum:
                self.quorum = name if name == NO_QUORUM else self._require_defined_name(name)
            case _:
                raise KeyFileError(
                    "expected `log KEY`, `witness NAME KEY`, `group NAME K NAME...` or one `quorum NAME`"
                )

    def _group(self, count: str, members: list[str]) -> Group:
        """Check and return a group. A member that occurred twice would let one cosignature count twice."""
        self._members.update(map(self._require_defined_name, members))
        if any(self._members[member] > 1 for member in members):
            raise KeyFileError("a name may be a member of one group only, and only once")
        if count == "any":
            needed = 1
        elif count == "all":
            needed = len(members)
        elif re.fullmatch("[0-9]{1,4}", count):
            needed = int(count)
        else:
            needed = 0  # refused below
        if not 1 <= needed <= len(members):
            raise KeyFileError(f"a group must require any, all, or 1 to {len(members)} of its members")
        return Group(needed, tuple(members))

    def _require_unused_name(self, name: str) -> str:
        """Return the name after a check that it is still free."""
        if name == NO_QUORUM or name in self.witnesses or name in self.groups:
            raise KeyFileError(f"the name {name[:64]!r} is already defined")
        return name

    def _require_defined_name(self, name: str) -> str:
        """Return the name after a check that it is defined already. So groups cannot form a cycle."""
        if name not in self.witnesses and name not in self.groups:
            raise KeyFileError(f"the name {name[:64]!r} is not defined on an earlier line")
        return name


def _parse_key(word: str, kind: bytes, others: Iterable[Verifier]) -> Verifier:
    """Parse a key that is none of the others, under whatever name, and on which all verifiers agree."""
    key = parse_vkey(word, kind)
    if key.line != word:  # some versions of Python accept excess padding
        raise KeyFileError("the key is not canonical base64")
    if has_small_order(key.public_key):  # some libraries accept its signatures, and others do not
        raise KeyFileError("the key is weak: anybody can sign with it")
    if any(key.public_key == other.public_key for other in others):
        raise KeyFileError("an earlier line has the same public key")
    return key
