"""Boundary-case and randomly mutated receipts, for finding disagreements between two verifiers.

Many receipts are signed after they are modified, as malicious nodes could do. Otherwise, verification would stop at the
invalid signature and never reach the later checks.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import combinations, product
from random import Random

from replicad.log.checkpoint import MAX_SIGNATURES, MAX_TEXT_BYTES, MAX_TIME_S, Checkpoint, cosigner_key, origin_of
from replicad.log.limits import MAX_INT64
from replicad.log.policy import MAX_LINES, policy_text
from replicad.log.public_key import COSIGNATURE, make_verifier
from replicad.log.receipt import RecordProof, parse_receipt
from replicad.log.record import LEAF_HEAD, SALT_BYTES, headers_digest, payload_digest
from replicad.log.tree import EMPTY_ROOT, inclusion_proof, leaf_hash, node_hash, root_at
from tests.fuzz.mutate import mutate
from tests.support.builders import CLUSTER, signer
from tests.support.recorded_receipts import Case

ORIGIN = origin_of(CLUSTER, 1, "0123456789abcdef")
SALT = bytes(range(SALT_BYTES))
KEYS = (signer("n1"), signer("n1", 2), signer("n2"), signer("n3"))  # n1 is in the middle of a rotation
_VOTERS = {node: [key.verifier for key in KEYS if key.verifier.name == node] for node in ("n1", "n2", "n3")}
POLICY = policy_text(ORIGIN, CLUSTER, _VOTERS, cosigners=2).encode()

_GROUP_ORDER = 2**252 + 27742317777372353535851937790883648493  # RFC 8032, section 5.1
_CHARACTERS = "\0\t\n\v\f\r\x1c\x1f \x7f\x85\xa0\xad\u0662\u180e\u200b\u2028\u3000\ufeff\ufffd\U0001f600#+-/0=_"
_NOT_UTF8 = (b"\xff", b"\xc0\x80", b"\xed\xa0\x80", b"\xe2\x80")
_ODD_BYTES = (*map(str.encode, _CHARACTERS), *_NOT_UTF8, b"\r\n")
_ODD_WORDS = (b"", b"any", b"all", b"none", b"1", b"3", b"0002", b"00002", b"2.0", b"0x2", b"__proto__", b"constructor")


@dataclass(frozen=True)
class Claim:
    """A record and checkpoint for the nodes to sign, even if no real log could contain them."""

    version: int = 2
    offset: int = 5
    size: int = 7
    time_ms: int = 1_790_000_000_123
    id: bytes = b"order-7"
    author: bytes = b"shop"
    payload: bytes = b"pay 100 EUR"
    headers: Mapping[str, str] = field(default_factory=lambda: {"kind": "order"})
    origin: str = ORIGIN
    extensions: tuple[str, ...] = ()
    cosigners: tuple[int, ...] = (0, 2, 3)  # indexes into KEYS
    cosigned_s: int = 1_790_000_001  # time of the first cosignature; the rest follow at one-second intervals

    def leaf(self) -> bytes:
        pairs = sorted((key.encode(), value.encode()) for key, value in self.headers.items())
        headers = b"".join(bytes([len(key) % 256]) + key + len(value).to_bytes(2) + value for key, value in pairs)
        digests = (payload_digest(SALT, self.payload), headers_digest(self.version, SALT, headers))
        position = (self.version, 1, self.offset, self.time_ms)
        head = LEAF_HEAD.pack(*position, len(self.payload), *digests, len(self.id), len(self.author))
        return head + self.id + self.author

    def signed(self, *, leaf: bytes | None = None, bare: bool = False) -> Case:
        """Sign the claim and return it as a test case. If specified, ``leaf`` replaces the encoded leaf."""
        content = self.leaf() if leaf is None else leaf

        def hashes(level: int, index: int) -> bytes:
            if index != self.offset >> level:  # a subtree without the record can have any hash
                return EMPTY_ROOT
            if level == 0:
                return leaf_hash(content)
            return node_hash(hashes(level - 1, 2 * index), hashes(level - 1, 2 * index + 1))

        checkpoint = Checkpoint(self.origin, self.size, root_at(hashes, self.size), extensions=self.extensions)
        signatures = [checkpoint.sign(KEYS[0].verifier.public_key, KEYS[0].sign)]
        for time_s, index in enumerate(self.cosigners, start=self.cosigned_s):
            key = KEYS[index]
            signatures.append(checkpoint.cosign(cosigner_key(CLUSTER, key.verifier), key.sign, time_s=time_s))
        path = tuple(inclusion_proof(hashes, self.offset, self.size))
        proof = RecordProof(content, SALT, self.offset, path, checkpoint.with_signatures(signatures))
        return Case(proof.encode(bare=bare).encode(), POLICY, self.payload, self.headers)


def edge_cases() -> list[Case]:
    """Return cases on both sides of each limit, and cases that JavaScript and Python tend to handle differently."""
    return [*_number_cases(), *_text_cases(), *_content_cases(), *_signature_cases(), *_key_cases(), *_size_cases()]


def _number_cases() -> Iterator[Case]:
    for size in (*range(1, 10), 2**32 + 1, 2**53 + 2, MAX_INT64, MAX_INT64 + 1):
        for offset in sorted({0, size // 2, size - 1}):
            case = Claim(offset=offset, size=size).signed()
            yield case
            for index in (offset - 1, offset + 1):
                yield case._replace(receipt=case.receipt.replace(b"index %d" % offset, b"index %d" % index))
    for time_ms in (0, MAX_TIME_S * 1000 + 999, MAX_TIME_S * 1000 + 1000, 2**64 - 1):
        yield Claim(time_ms=time_ms).signed()
    for time_s in (0, MAX_TIME_S - 2, MAX_TIME_S - 1, 2**64 - 3):
        yield Claim(cosigned_s=time_s).signed()


def _text_cases() -> Iterator[Case]:
    valid = Claim().signed()
    for odd in _ODD_BYTES:
        yield Claim(id=odd).signed()
        yield Claim(author=odd).signed()
        yield valid._replace(receipt=odd + valid.receipt)
        yield valid._replace(receipt=valid.receipt + odd)
        yield valid._replace(receipt=valid.receipt + "— un".encode() + odd + b"known AAAAAAA=\n")
        yield valid._replace(policy=odd + POLICY)
        yield valid._replace(policy=b"#" + odd + b"comment\n" + POLICY)
        yield valid._replace(policy=POLICY.replace(b" ", odd))
        yield valid._replace(policy=POLICY.replace(b"\n", odd + b"\n"))
    for word in _ODD_WORDS:
        yield valid._replace(policy=POLICY.replace(b" n2", b" " + word))
        yield valid._replace(policy=POLICY.replace(b"voters 2", b"voters " + word))
        yield valid._replace(policy=POLICY.replace(b"quorum replicad/voters", b"quorum " + word))
    for character in _CHARACTERS:
        yield Claim(extensions=(character,)).signed()
    for encoded in ("AAAAAA==", "AAAAAAA", "AAAAAAB=", "AAAAAAA==", "AAAAAAAA=", "AAAAAA-_"):
        yield valid._replace(receipt=valid.receipt + f"— unknown {encoded}\n".encode())


def _content_cases() -> Iterator[Case]:
    all_headers: list[dict[str, str]] = [
        {},
        {"": "no key"},
        {"\uffff": "before in UTF-8", "\U00010000": "before in UTF-16", "10": "", "9": "", "1": "", "__proto__": ""},
        *({"k" * length: ""} for length in (255, 256)),
        *({"k": "é" * 2048 + suffix} for suffix in ("", "!")),
        *({str(key): "" for key in range(count)} for count in (64, 65)),
    ]
    for headers, version, bare in product(all_headers, (1, 2), (False, True)):
        case = Claim(headers=headers, version=version, payload=b"").signed(bare=bare)
        yield case
        for given in (None, {}, headers):
            yield case._replace(payload=None, headers=given)
    yield Claim(headers={"k": "\ufffd"}).signed()._replace(headers={"k": "\ud800"})
    yield Claim().signed()._replace(payload=b"")
    yield Claim(id=b"", author=b"").signed()
    yield Claim(id=b"i" * 255, author=b"a" * 255).signed()
    yield Claim(version=0).signed()
    yield Claim(version=3).signed()


def _signature_cases() -> Iterator[Case]:
    for count in range(5):
        for cosigners in combinations((0, 0, 1, 2, 3), count):
            case = Claim(cosigners=cosigners).signed()
            for needed in (b"any", b"2", b"all"):
                yield case._replace(policy=POLICY.replace(b"voters 2", b"voters " + needed))
            yield case._replace(policy=POLICY.replace(b"quorum replicad/voters", b"quorum none"))
    proof = parse_receipt(Claim().signed().receipt)
    for line in proof.checkpoint.signatures:
        # Lax Ed25519 libraries still accept a signature after the group order is added to its second half.
        unreduced = (int.from_bytes(line.value[-32:], "little") + _GROUP_ORDER).to_bytes(32, "little")
        for value in (line.value, line.value[:1], line.value[:-1], line.value + b"\0", line.value[:-32] + unreduced):
            checkpoint = proof.checkpoint.with_signatures([line._replace(value=value)])
            yield Case(replace(proof, checkpoint=checkpoint).encode().encode(), POLICY)


def _key_cases() -> Iterator[Case]:
    for origin in ("example.org/log", "__proto__", "\U0001f600" * 458, "\U0001f600" * 459):
        key = make_verifier(origin, KEYS[0].verifier.public_key)
        yield Claim(origin=origin).signed()._replace(policy=f"log {key.line}\nquorum none".encode())
    proof = parse_receipt(Claim().signed().receipt)
    for name in ("example.org/witness", "replicad/other/n2", "replicad/", "__proto__"):
        outsider = signer("outsider")
        key = make_verifier(name, outsider.verifier.public_key, COSIGNATURE)
        checkpoint = proof.checkpoint.with_signatures([proof.checkpoint.cosign(key, outsider.sign, time_s=1)])
        yield Case(replace(proof, checkpoint=checkpoint).encode().encode(), POLICY + f"witness w {key.line}".encode())
    neutral_point = (1).to_bytes(32, "little")
    for y in (*range(8), 2**255 - 1):  # some are weak, and some are not on the curve
        key = make_verifier(ORIGIN, y.to_bytes(32, "little"))
        forged = proof.checkpoint.sign(key.public_key, lambda _: neutral_point + bytes(32))
        checkpoint = proof.checkpoint.with_signatures([forged])
        yield Case(replace(proof, checkpoint=checkpoint).encode().encode(), POLICY + f"log {key.line}".encode())


def _size_cases() -> Iterator[Case]:
    valid = Claim().signed()
    for excess in (0, 1):
        yield Claim(cosigners=(0, *[2] * (MAX_SIGNATURES - 2 + excess))).signed()
        yield Claim(extensions=("x" * (MAX_TEXT_BYTES - len(valid.receipt) - 1 + excess),)).signed()
        yield valid._replace(policy=POLICY.ljust(MAX_TEXT_BYTES + excess))
        count = MAX_LINES - POLICY.count(b"\n") + excess
        groups = b"".join(b"group %d any %d\n" % (number + 1, number) for number in range(count))
        yield valid._replace(policy=POLICY + b"group 0 any replicad/voters\n" + groups)


def mutated_cases(*, seed: int, count: int) -> Iterator[Case]:
    """Yield valid cases after randomly mutating the receipt, policy, payload or signed leaf."""
    rng = Random(seed)
    claims = (Claim(), Claim(version=1, cosigners=(1, 2)), Claim(offset=0, size=1, headers={}))
    originals = [(claim, claim.signed()) for claim in claims]
    for _ in range(count):
        claim, case = rng.choice(originals)
        [part] = rng.choices(("receipt", "policy", "payload", "leaf"), weights=(8, 8, 1, 3))
        if part == "receipt":
            yield case._replace(receipt=_mutated_text(case.receipt, rng))
        elif part == "policy":
            yield case._replace(policy=_mutated_text(case.policy, rng))
        elif part == "payload":
            yield case._replace(payload=mutate(claim.payload, rng))
        else:
            leaf = bytearray(claim.leaf())
            leaf[rng.randrange(len(leaf))] ^= 1 << rng.randrange(8)
            yield claim.signed(leaf=bytes(leaf))


def _mutated_text(text: bytes, rng: Random) -> bytes:
    """Mutate bytes or, more often, entire lines or words, which is more likely to leave the text parsable."""
    if rng.random() < 0.2:
        return mutate(text, rng)
    parts = rng.choice([text.splitlines(keepends=True), re.split(rb"([ \n])", text)])
    index = rng.randrange(len(parts))
    match rng.randrange(5):
        case 0:
            del parts[index]
        case 1:
            parts.insert(index, rng.choice(parts))
        case 2:
            parts.insert(index, parts.pop(rng.randrange(len(parts))))
        case 3:
            parts.insert(index, rng.choice(_ODD_BYTES))
        case _:
            parts[index] = rng.choice([*parts, *_ODD_WORDS])
    return b"".join(parts)
