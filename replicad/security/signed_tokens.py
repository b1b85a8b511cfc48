"""Verify signed tokens (JWTs, RFC 7519) against the issuer entries of the tokens file.

The unverified ``iss`` and ``aud`` claims select one entry. PyJWT checks the signature with that entry's keys, and only
then do the other claims count. A token's header can narrow the choice of key and algorithm, but never supplies a key.

A caller learns why its token was rejected only if the signature is valid. The log always gets the reason.
"""

from __future__ import annotations

import json
import math
from collections import OrderedDict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_public_key
from jwt.algorithms import OKPAlgorithm

from replicad.config.issuer import MAX_CLAIM_BYTES, MAX_TRIED_KEYS, Claim, Issuer, algorithms_of
from replicad.config.principals import Principal
from replicad.config.values import BadValue, shown
from replicad.errors import ErrorVariant, Unavailable
from replicad.log.streams import ALL_STREAMS, MAX_PATTERNS, Streams, stream_fault
from replicad.security.guard import remember
from replicad.security.roles import LoginRejected, hash_of

SKEW_S = 60  # between the issuer's clock and ours
MAX_PUBLISHED_KEYS = 64
MAX_CACHED = 8192  # verified tokens, which take about 700 bytes each

EXPIRED = "the token has expired"
NO_KEYS = "the token cannot be verified, because its issuer's keys could not be fetched; see `replicad-cli status`"

_JWS = jwt.PyJWS()
with suppress(ValueError):  # a later PyJWT may know the name
    _JWS.register_algorithm("Ed25519", OKPAlgorithm())
#: PyJWT passes on the errors of its JSON parser and of the cryptography package.
_MALFORMED = (jwt.PyJWTError, UnsupportedAlgorithm, ValueError, TypeError, KeyError, RecursionError)


class PublicKey(NamedTuple):
    """An issuer's key, the algorithms that it may be used with, and its ``kid`` if it has one."""

    key: Any
    algorithms: tuple[str, ...]
    kid: str = ""

    @classmethod
    def of_pem(cls, pem: str) -> PublicKey:
        key = load_pem_public_key(pem.encode())
        return cls(key, algorithms_of(key))

    @property
    def pem(self) -> str:
        pem: bytes = self.key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        return pem.decode()


def parse_key_set(text: str) -> tuple[PublicKey, ...]:
    """Return the usable signature keys of a JWK Set (RFC 7517). Raises ValueError if the text is no such set."""
    try:
        members = json.loads(text)["keys"]
    except _MALFORMED:
        members = None
    if not isinstance(members, list) or len(members) > MAX_PUBLISHED_KEYS:
        raise ValueError(f"the response is not a JWK Set of at most {MAX_PUBLISHED_KEYS} keys")
    keys = []
    for member in members:
        # A published private key (`d`) is no longer a secret.
        if not isinstance(member, dict) or member.get("use", "sig") != "sig" or "d" in member:
            continue
        with suppress(*_MALFORMED):
            key = jwt.PyJWK({name: member[name] for name in ("kty", "crv", "n", "e", "x", "y") if name in member}).key
            algorithms = algorithms_of(key)
            if "Ed25519" not in algorithms and "alg" in member:
                algorithms = tuple(algorithm for algorithm in algorithms if algorithm == member["alg"])
            if algorithms:
                keys.append(PublicKey(key, algorithms, str(member.get("kid", ""))))
    return tuple(keys)


class ParsedToken(NamedTuple):
    """A token whose header and claims are untrusted until :meth:`signer` has found its key."""

    text: str
    header: Mapping[str, Any]
    claims: Mapping[str, Any]
    signature: bytes

    @classmethod
    def of(cls, token: str) -> ParsedToken:
        """Parse a token. Raises LoginRejected."""
        try:
            parts = jwt.decode_complete(token, options={"verify_signature": False})
        except _MALFORMED:
            raise LoginRejected("wrong", detail="it is not a valid JWT") from None
        if "crit" in parts["header"]:
            raise LoginRejected("wrong", detail="it requires a JWS extension")
        return cls(token, parts["header"], parts["payload"], parts["signature"])

    def issuer_and_audience(self) -> tuple[str, str]:
        """Return the claims that select the token's entry. Raises LoginRejected."""
        issuer = self.claims.get("iss")
        audience = self.claims.get("aud")
        if isinstance(audience, list) and len(audience) == 1:
            [audience] = audience
        elif isinstance(audience, list):
            # A token that was issued to another application must not work here, even if it mentions us.
            if self.claims.get("azp") not in audience:
                raise LoginRejected("wrong", detail="it needs one audience, or an azp claim that is among them")
            audience = self.claims.get("azp")
        if not (isinstance(issuer, str) and isinstance(audience, str)):
            raise LoginRejected("wrong", detail="its iss and aud claims must be strings")
        return issuer, audience

    def signer(self, keys: Iterable[PublicKey]) -> PublicKey | None:
        """Return the key that signed the token, or None."""
        algorithm = self.header.get("alg")
        kid = self.header.get("kid")
        fitting = [key for key in keys if algorithm in key.algorithms and (not kid or key.kid in ("", kid))]
        signed_part = self.text.rpartition(".")[0].encode()  # decode() would parse the token again for each key
        for key in fitting[:MAX_TRIED_KEYS]:
            with suppress(*_MALFORMED):
                bound = jwt.Key.load(key.key, str(algorithm), jws=_JWS)
                if bound.Algorithm.verify(signed_part, bound.prepared, self.signature):
                    return key
        return None


class UnknownKey(LoginRejected):
    """None of the issuer's known keys signed the token. It may be forged, or the issuer may have a new key."""

    def __init__(self, entry: Principal, issuer: Issuer, token: ParsedToken, *, key_count: int) -> None:
        choice = f"alg {shown(token.header.get('alg'))}, kid {shown(token.header.get('kid'))}"
        if key_count > MAX_TRIED_KEYS and not token.header.get("kid"):
            choice += f"; without a kid, only {MAX_TRIED_KEYS} keys are tried"
        super().__init__("wrong", entry.name, detail=f"no known key of the issuer verifies its signature ({choice})")
        self.issuer = issuer


class NoKeys(Unavailable):
    """This node has none of the issuer's keys. Another node may have them, so the token is not rejected."""

    def __init__(self, issuer: Issuer) -> None:
        super().__init__(NO_KEYS, variant=ErrorVariant.NO_ISSUER_KEYS)
        self.issuer = issuer


class VerifiedToken(NamedTuple):
    """A valid token's principal, and the key that signed the token."""

    principal: Principal
    key: PublicKey


class SignedTokens:
    """Verifies signed tokens, and caches the valid ones until the entries or keys change."""

    def __init__(self) -> None:
        self._entries: dict[tuple[str, str], tuple[Principal, Issuer]] = {}  # by issuer and audience
        self._keys: dict[str, Sequence[PublicKey]] = {}  # the fixed keys, by entry name
        self._published_keys: Mapping[str, Sequence[PublicKey]] = {}  # by jwks_url
        self._verified: OrderedDict[str, VerifiedToken] = OrderedDict()  # by the token's hash

    def set_entries(self, principals: Iterable[Principal]) -> None:
        """Trust the issuers among these tokens file entries, and no others."""
        entries = [(entry, entry.jwt) for entry in principals if entry.jwt]
        self._entries = {(issuer.issuer, issuer.audience): (entry, issuer) for entry, issuer in entries}
        self._keys = {entry.name: list(map(PublicKey.of_pem, issuer.public_keys)) for entry, issuer in entries}
        self._verified.clear()

    def set_published_keys(self, keys: Mapping[str, Sequence[PublicKey]]) -> None:
        """Replace the keys of all JWKS URLs."""
        self._published_keys = keys
        self._verified.clear()

    def verify(self, token: str, *, now_s: float) -> VerifiedToken:
        """Verify a token at Unix time ``now_s``. Raises LoginRejected or NoKeys."""
        token_hash = hash_of(token)
        verified = self._verified.get(token_hash) or self._verify(ParsedToken.of(token), now_s)
        if verified.principal.expired(now_s):
            raise LoginRejected("expired", verified.principal.name, text=EXPIRED)
        remember(self._verified, token_hash, verified, limit=MAX_CACHED)
        return verified

    def _verify(self, token: ParsedToken, now_s: float) -> VerifiedToken:
        misdirected = self._misdirected_entry(token)
        entry, issuer = misdirected or self._entry_of(token)
        keys = self._keys[entry.name] or self._published_keys.get(issuer.jwks_url, ())
        if not keys:
            raise NoKeys(issuer)
        key = token.signer(keys)
        if key is None:
            raise UnknownKey(entry, issuer, token, key_count=len(keys))
        if misdirected:
            text = (
                f"the token has several audiences, and its azp claim is {shown(token.claims.get('azp'))} rather than"
                f" {issuer.audience}, so it was issued to another client; send an ID token, or an access token with"
                " only this audience"
            )
            raise LoginRejected("wrong", entry.name, text=text, detail=text)

        try:
            subject = Claim("").read(token.claims.get("sub"))  # so that denied_subjects can list any subject
        except BadValue:
            text = f"the token's sub claim must be printable text of 1 to {MAX_CLAIM_BYTES} bytes"
            raise LoginRejected("wrong", entry.name, text=text, detail=text) from None
        name = entry.subject(subject)
        display = _display_of(token.claims.get(issuer.display_claim))
        # Read records show the name and the display claim, so an operator may have listed either of those instead.
        if not {subject, name, display}.isdisjoint(issuer.denied_subjects):
            raise LoginRejected("revoked", name, text="the token's subject has been denied access")
        if entry.expired(now_s):
            raise LoginRejected("expired", entry.name, text=f"the tokens file entry {entry.name} has expired")
        try:
            expires_at = _expiry_of(token.claims, issuer, now_s)
            if issuer.maps_groups:
                streams = _streams_of_groups(token.claims, issuer)
            else:
                streams = _claimed_streams(token.claims, entry.streams)
        except ValueError as exc:
            raise LoginRejected("wrong", name, text=str(exc), detail=str(exc)) from None

        expires_at = min(expires_at, entry.expires_at or math.inf)
        return VerifiedToken(Principal(name, entry.roles, expires_at=expires_at, streams=streams, display=display), key)

    def _misdirected_entry(self, token: ParsedToken) -> tuple[Principal, Issuer] | None:
        """Return an entry that is among a token's several audiences, if its ``azp`` claim selects no entry."""
        audiences = token.claims.get("aud")
        if not isinstance(audiences, list) or len(audiences) == 1:
            return None
        named = [
            (entry, issuer)
            for entry, issuer in self._entries.values()
            if issuer.issuer == token.claims.get("iss") and issuer.audience in audiences
        ]
        if not named or any(issuer.audience == token.claims.get("azp") for _, issuer in named):
            return None
        return named[0]

    def _entry_of(self, token: ParsedToken) -> tuple[Principal, Issuer]:
        """Return the entry that a token's issuer and audience select. Raises LoginRejected."""
        issuer, audience = token.issuer_and_audience()
        if (issuer, audience) in self._entries:
            return self._entries[issuer, audience]
        if any(issuer == known for known, _ in self._entries):
            raise LoginRejected("wrong", detail=f"no entry for its issuer has the audience {shown(audience)}")
        raise LoginRejected("wrong", detail=f"no entry has the issuer {shown(issuer)}")


def _expiry_of(claims: Mapping[str, Any], issuer: Issuer, now_s: float) -> float:
    """Return the time from which the token is rejected. Raises ValueError if it is not valid yet, or too long-lived."""
    expires_at = claims.get("exp")
    not_before = claims.get("nbf", 0)
    # These comparisons also reject NaN and infinity, which Python's JSON parser accepts.
    if not isinstance(expires_at, int | float) or not expires_at > 1:
        raise ValueError("the token's exp claim must be a Unix time in seconds")
    if not expires_at <= now_s + issuer.max_lifetime_s + SKEW_S:
        raise ValueError("the token expires too far in the future; shorten its lifetime, or raise jwt.max_lifetime")
    if not isinstance(not_before, int | float) or not not_before <= now_s + SKEW_S:
        raise ValueError("the token is not valid yet; check its nbf claim and the clocks")
    return float(expires_at + SKEW_S)


def _streams_of_groups(claims: Mapping[str, Any], issuer: Issuer) -> Streams:
    """Return the streams of the token's groups. Raises ValueError if there are none."""
    names = _groups_of(claims, issuer.groups_claim)
    if not names.isdisjoint(issuer.unrestricted_groups):
        return ALL_STREAMS
    patterns = {pattern for group, streams in issuer.groups if group in names for pattern in streams.patterns}
    if not patterns:  # an empty set of patterns would be unrestricted
        raise ValueError("none of the token's groups has access to this log")
    if len(patterns) > MAX_PATTERNS:
        raise ValueError(f"the token's groups list more than {MAX_PATTERNS} streams; use NAME.* in jwt.groups")
    return Streams.of(patterns)


def _groups_of(claims: Mapping[str, Any], claim: str) -> set[str]:
    """Return the groups in a claim, which may be one name, a list or an object's keys. Raises ValueError."""
    groups = _claim_at(claims, claim)
    if isinstance(groups, str):
        return {groups}
    if isinstance(groups, list):
        return {group for group in groups if isinstance(group, str)}
    if isinstance(groups, dict):
        return {group for group, value in groups.items() if value not in (False, None)}
    # Entra ID replaces the claim with a link to its API (OpenID Connect Core, section 5.6.2), or with `hasgroups`.
    if _claim_at(claims, f"_claim_names.{claim}") or claims.get("hasgroups"):
        raise ValueError(
            "the provider left the groups out of the token, because the user has too many (group overage); have it"
            " send only the groups that are assigned to the application, or use roles with jwt.groups_claim"
        )
    raise ValueError(f"the token has no groups in its {claim} claim; check the provider's claims and jwt.groups_claim")


def _claim_at(claims: Mapping[str, Any], path: str) -> object:
    """Return the claim with this name or, failing that, at this dotted path. Names may themselves contain dots."""
    if path in claims:
        return claims[path]
    for name, nested in claims.items():
        if isinstance(nested, dict) and path.startswith(f"{name}."):
            value = _claim_at(nested, path.removeprefix(f"{name}."))
            if value is not None:
                return value
    return None


def _claimed_streams(claims: Mapping[str, Any], limit: Streams) -> Streams:
    """Return the streams that the token claims. Raises ValueError unless they are literal names within ``limit``."""
    names = claims.get("streams")
    if not isinstance(names, list) or not 1 <= len(names) <= MAX_PATTERNS or any(map(stream_fault, names)):
        raise ValueError(f"the token's streams claim must list 1 to {MAX_PATTERNS} stream names, without wildcards")
    for name in names:
        if not limit.includes(name):
            raise ValueError(f"the token claims the stream {name}, which its issuer may not grant")
    return Streams.of(names)


def _display_of(claim: object) -> str:
    if not isinstance(claim, str):
        return ""
    text = "".join(char if char.isprintable() else "\ufffd" for char in claim[:MAX_CLAIM_BYTES])
    return text.encode()[:MAX_CLAIM_BYTES].decode(errors="ignore")
