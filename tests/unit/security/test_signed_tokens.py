"""Tests for the rules by which nodes accept signed tokens, and for the issuer entries of the tokens file."""

from __future__ import annotations

import hmac
import json
import math
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from jwt.utils import base64url_encode

from replicad.config.principals import Principal, parse_tokens
from replicad.config.role import Role
from replicad.errors import ConfigError
from replicad.security import signed_tokens, tokens_file
from replicad.security.roles import INVALID_CREDENTIAL, LoginRejected, Principals, is_jwt, new_token
from replicad.security.signed_tokens import SKEW_S, SignedTokens, parse_key_set
from tests.support.signed_tokens import AUDIENCE, OMITTED, SigningIssuer

PORTAL = SigningIssuer("portal")
STAFF = SigningIssuer("staff")
RSA_KEY = rsa.generate_private_key(65537, 2048)
GROUPS = {"billing-team": ["billing"], "hr-team": ["hr", "hr.*"], "many": [f"s{number}" for number in range(32)]}
ENTRIES = (
    PORTAL.entry("tenant.*", denied_subjects=["former"]),
    STAFF.entry(groups=GROUPS, unrestricted_groups=["security"]),
)
JWKS_URL = "https://login.example.org/keys"
NOW_S = int(time.time())


def verifier(*entries: Principal) -> SignedTokens:
    tokens = SignedTokens()
    tokens.set_entries(entries or ENTRIES)
    return tokens


def accepted(token: str, *entries: Principal) -> Principal:
    assert is_jwt(token)
    return verifier(*entries).verify(token, now_s=NOW_S).principal


def rejection(token: str, *entries: Principal) -> LoginRejected:
    with pytest.raises(LoginRejected) as caught:
        verifier(*entries).verify(token, now_s=NOW_S)
    assert token not in f"{caught.value.message} {caught.value.detail}"
    return caught.value


def tenant_token(subject: object = "acme", *, by: SigningIssuer = PORTAL, **claims: Any) -> str:
    return by.token(subject, **{"iss": PORTAL.url, "streams": ["tenant.acme"], **claims})


def with_header(token: str, header: dict[str, object], *, secret: bytes | None = None) -> str:
    signed = base64url_encode(json.dumps(header).encode()) + b"." + token.split(".")[1].encode()
    signature = b"" if secret is None else hmac.digest(secret, signed, "sha256")
    return (signed + b"." + base64url_encode(signature)).decode()


def test_a_token_becomes_a_reader_of_its_streams() -> None:
    principal = accepted(tenant_token(email="a@acme.example", roles=["admin"]))
    assert (principal.name, principal.display) == ("portal#acme", "a@acme.example")
    assert (principal.roles, principal.streams.patterns) == (frozenset({Role.READER}), ("tenant.acme",))


@pytest.mark.parametrize(
    ("algorithm", "key"),
    [
        ("RS256", RSA_KEY),
        ("PS512", RSA_KEY),
        ("ES384", ec.generate_private_key(ec.SECP384R1())),
        ("ES512", ec.generate_private_key(ec.SECP521R1())),
        ("EdDSA", ed25519.Ed25519PrivateKey.generate()),
    ],
)
def test_fixed_and_published_keys_of_each_type_work(algorithm: str, key: object) -> None:
    issuer = SigningIssuer(key=key, algorithm=algorithm, kid="1")
    assert accepted(tenant_token(by=issuer), issuer.entry("tenant.*")).is_signed
    tokens = verifier(issuer.entry("tenant.*", jwks_url=JWKS_URL))
    tokens.set_published_keys({JWKS_URL: parse_key_set(json.dumps({"keys": [STAFF.jwk, issuer.jwk]}))})
    assert tokens.verify(tenant_token(by=issuer), now_s=NOW_S)


@pytest.mark.parametrize(
    ("token", "detail"),
    [
        (with_header(tenant_token(), {"alg": "none"}), "alg 'none'"),
        (with_header(tenant_token(), {"alg": "HS256"}, secret=PORTAL.pem.encode()), "alg 'HS256'"),
        (with_header(tenant_token(), {"alg": "ES256"}), "no known key"),
        (with_header(tenant_token(), {"alg": ["ES256"]}), "no known key"),
        (with_header(tenant_token(), {"typ": "JWT"}), "no known key"),
        (with_header(tenant_token(), {"alg": "ES256", "kid": {}}), "not a valid JWT"),
        (tenant_token(by=STAFF), "no known key"),
        (tenant_token(by=STAFF, header={"jwk": STAFF.jwk, "jku": JWKS_URL, "x5u": JWKS_URL}), "no known key"),
        (tenant_token(aud="another-cluster"), "the audience 'another-cluster'"),
        (tenant_token(aud=OMITTED), "must be strings"),
        (tenant_token(aud=[]), "one audience"),
        (tenant_token(aud=[[AUDIENCE]]), "must be strings"),
        (tenant_token(by=STAFF, aud=[AUDIENCE, "wiki"], azp="wiki"), "no known key"),
        (tenant_token(aud=["mail", "wiki"], azp="wiki"), "the audience 'wiki'"),
        (tenant_token(aud=["mail", "wiki"], azp=AUDIENCE), "azp"),
        (tenant_token(iss=f"{PORTAL.url}/"), "no entry has the issuer"),
        (tenant_token(iss=[PORTAL.url]), "must be strings"),
        (tenant_token(iss=OMITTED), "must be strings"),
        (f"{base64url_encode(b'{}').decode()}.{base64url_encode(b'[' * 9000).decode()}.", "not a valid JWT"),
    ],
    ids=lambda value: value[-24:] if " " in value else "",
)
def test_only_the_log_learns_why_a_forged_token_is_rejected(token: str, detail: str) -> None:
    error = rejection(token)
    assert (error.reason, error.message) == ("wrong", INVALID_CREDENTIAL)
    assert detail in error.detail


def test_critical_header_extensions_are_rejected() -> None:
    assert rejection(with_header(tenant_token(), {"alg": "ES256", "b64": True, "crit": ["b64"]})).detail


def test_several_audiences_need_our_azp() -> None:
    assert accepted(tenant_token(aud=[AUDIENCE])).is_signed
    assert accepted(tenant_token(aud=["wiki", AUDIENCE], azp=AUDIENCE)).is_signed
    for azp in (OMITTED, "wiki", "client-7", [AUDIENCE]):
        assert "its azp claim is" in rejection(tenant_token(aud=[AUDIENCE, "wiki"], azp=azp)).message


@pytest.mark.parametrize(
    ("claim", "values"),
    [
        ("sub", [OMITTED, "", " ", 7, ["a"], "a" * 256, "ä" * 128, "a\nb", "\ud800", "a\u202eb"]),
        ("exp", [OMITTED, None, str(NOW_S + 60), True, math.nan, -math.inf, -(10**400), [NOW_S]]),
        ("nbf", [NOW_S + SKEW_S + 1, "0", None, math.nan]),
        ("streams", [OMITTED, None, [], "tenant.acme", {"tenant.acme": 1}, [""], [7], [["tenant.a"]], ["tenant.*"]]),
        ("streams", [["*"], ["replicad"], ["tenant.a\n"], ["tenant.a:"], [f"tenant.{n}" for n in range(33)]]),
    ],
)
def test_missing_and_hostile_claims_are_rejected(claim: str, values: list[Any]) -> None:
    for value in values:
        assert f"{claim} claim" in rejection(tenant_token(**{claim: value})).message, value


@pytest.mark.parametrize("stream", ["billing", "tenant", "tenantx.a"])
def test_streams_beyond_the_entry_are_rejected(stream: str) -> None:
    assert f"the stream {stream}," in rejection(tenant_token(streams=["tenant.acme", stream])).message


def test_lifetime_is_limited_with_a_minute_of_skew() -> None:
    assert accepted(tenant_token(exp=NOW_S - SKEW_S + 1, nbf=NOW_S + SKEW_S, iat=NOW_S + 10**6)).is_signed
    assert accepted(tenant_token(exp=NOW_S + 86_400)).is_signed
    assert rejection(tenant_token(exp=NOW_S - SKEW_S)).reason == "expired"
    for expires_at in (NOW_S + 86_400 + SKEW_S + 1, NOW_S * 1000, math.inf, 10**400):
        assert "max_lifetime" in rejection(tenant_token(exp=expires_at)).message
    assert "max_lifetime" in rejection(tenant_token(), PORTAL.entry("tenant.*", max_lifetime="5m")).message


def test_a_cached_token_ends_with_its_expiry_its_key_or_its_entry() -> None:
    token = tenant_token(exp=NOW_S + 10)
    changes: dict[str, list[Principal]] = {
        "revoked": [PORTAL.entry("tenant.*", denied_subjects=["acme"])],
        "wrong": [SigningIssuer().entry("tenant.*")],
        "expired": [replace(ENTRIES[0], expires_at=NOW_S)],
    }
    for reason, entries in [*changes.items(), ("wrong", [])]:
        tokens = verifier()
        assert tokens.verify(token, now_s=NOW_S)
        with pytest.raises(LoginRejected, match="expired"):
            tokens.verify(token, now_s=NOW_S + 10 + SKEW_S)
        tokens.set_entries(entries)
        with pytest.raises(LoginRejected) as caught:
            tokens.verify(token, now_s=NOW_S)
        assert caught.value.reason == reason


def test_a_subject_can_be_denied_by_the_name_that_logs_show() -> None:
    assert rejection(tenant_token(), PORTAL.entry("tenant.*", denied_subjects=["portal#acme"])).reason == "revoked"


def test_a_subject_can_be_denied_by_its_email_address() -> None:
    entry = PORTAL.entry("tenant.*", denied_subjects=["anna@example.org"])
    assert rejection(tenant_token(email="anna@example.org"), entry).reason == "revoked"
    assert verifier(entry).verify(tenant_token(), now_s=NOW_S)


def test_the_log_says_when_a_token_needs_a_kid() -> None:
    issuers = [SigningIssuer() for _ in range(5)]
    tokens = verifier(PORTAL.entry("tenant.*", jwks_url=JWKS_URL))
    tokens.set_published_keys({JWKS_URL: parse_key_set(json.dumps({"keys": [issuer.jwk for issuer in issuers]}))})
    assert tokens.verify(tenant_token(by=issuers[3]), now_s=NOW_S)
    with pytest.raises(LoginRejected) as caught:
        tokens.verify(tenant_token(by=issuers[4]), now_s=NOW_S)
    assert "without a kid" in caught.value.detail


def test_the_cache_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signed_tokens, "MAX_CACHED", 3)
    tokens = verifier()
    for number in range(5):
        tokens.verify(tenant_token(str(number)), now_s=NOW_S)
    assert len(tokens._verified) == 3


def test_groups_decide_and_the_streams_claim_is_ignored() -> None:
    def streams_of(*groups: object) -> tuple[str, ...]:
        return accepted(STAFF.token("anna", groups=groups, streams=["secret"])).streams.patterns

    assert streams_of("billing-team", "unknown", {}) == ("billing",)
    assert streams_of("billing-team", "hr-team") == ("billing", "hr", "hr.*")
    assert streams_of("billing-team", "security") == ()
    cognito = STAFF.entry(groups=GROUPS, groups_claim="cognito:groups")
    assert accepted(STAFF.token("anna", **{"cognito:groups": ["hr-team"]}), cognito).is_signed  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("claim", "claims"),
    [
        ("groups", {"groups": "billing-team"}),
        ("realm_access.roles", {"realm_access": {"roles": ["billing-team"]}}),
        ("access.log.example.roles", {"access": {"log": {}, "log.example": {"roles": ["billing-team"]}}}),
        ("https://example.org/groups", {"https://example.org/groups": ["billing-team"]}),
        ("a.b", {"a": {"b": ["security"]}, "a.b": ["billing-team"]}),
        ("project:roles", {"project:roles": {"billing-team": {"17": "example.org"}}}),
    ],
)
def test_groups_in_the_shapes_that_providers_send(claim: str, claims: dict[str, Any]) -> None:
    entry = STAFF.entry(groups=GROUPS, unrestricted_groups=["security"], groups_claim=claim)
    assert accepted(STAFF.token("anna", **claims), entry).streams.patterns == ("billing",)


@pytest.mark.parametrize("claims", [{"_claim_names": {"groups": "src1"}}, {"hasgroups": True}])
def test_group_overage_is_explained(claims: dict[str, Any]) -> None:
    assert "too many" in rejection(STAFF.token("anna", **claims)).message


@pytest.mark.parametrize(
    "groups",
    [OMITTED, None, [], "hr-team security", {"security": False}, [["security"]], ["Security"], ["security "], [""]],
)
def test_no_matching_group_means_no_access(groups: object) -> None:
    assert "groups" in rejection(STAFF.token("anna", groups=groups, streams=["billing"])).message


def test_too_many_streams_are_rejected_rather_than_cut() -> None:
    assert "more than 32" in rejection(STAFF.token("anna", groups=["many", "hr-team"])).message


def test_display_claim_is_bounded_text() -> None:
    assert accepted(tenant_token(email="\x1b\ud800" + "a" * 999)).display == "\ufffd\ufffd" + "a" * 249
    assert accepted(tenant_token(email={"a": 1})).display == ""


def test_an_issuer_is_no_credential_and_cannot_own_a_consumer() -> None:
    principals = Principals(ENTRIES, nodes=[])
    assert principals.by_token("") is None
    assert principals.names_with(Role.READER) == set()
    assert not any(map(is_jwt, (new_token(), "eye.of.tiger", tenant_token(padding="a" * 13_000))))


def test_unusable_published_keys_are_skipped() -> None:
    weak = SigningIssuer(key=rsa.generate_private_key(65537, 1024), algorithm="RS256")  # noqa: S505
    strong = SigningIssuer(key=RSA_KEY, algorithm="RS256")
    members = [
        weak.jwk,
        {"kty": "oct", "k": "c2VjcmV0"},
        {**STAFF.jwk, "use": "enc"},
        {**STAFF.jwk, "x": 7},
        {**strong.jwk, "alg": "RSA-OAEP"},
        jwt.get_algorithm_by_name("ES256").to_jwk(STAFF.key, as_dict=True),
        None,
        {**strong.jwk, "alg": "RS384", "kid": "usable"},
    ]
    assert [(key.kid, key.algorithms) for key in parse_key_set(json.dumps({"keys": members}))] == [
        ("usable", ("RS384",))
    ]
    for text in ("", "<html>", "[]", '{"keys": {}}', "[" * 100_000):
        with pytest.raises(ValueError, match="not a JWK Set"):
            parse_key_set(text)


PRIVATE_PEM = PORTAL.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
VALID = PORTAL.fields("tenant.*")


@pytest.mark.parametrize(
    ("entries", "expected"),
    [
        ([VALID | {"roles": ["reader", "writer"]}], "can only read"),
        ([VALID | {"certificate": "portal"}], "both jwt and"),
        ([VALID | {"rate": 5}], "no effect"),
        ([VALID | {"jwt": None}], "required key is missing"),
        ([VALID | {"name": "portal#acme"}], "not a valid name"),
        ([VALID, {"name": "portal", "roles": ["reader"], "certificate": "a"}], "cannot share its name"),
        ([VALID, VALID | {"name": "other"}], "issuer and audience are the same"),
        ([PORTAL.fields()], "does not say which streams"),
        ([PORTAL.fields(unrestricted_groups=[])], "does not say which streams"),
        ([PORTAL.fields("a", groups=GROUPS)], "cannot be combined with groups"),
        ([PORTAL.fields(groups={"team": []})], "has no list of streams"),
        ([PORTAL.fields(groups={"team": ["replicad"]})], "cannot grant access"),
        ([PORTAL.fields(groups={"team": ["a"]}, unrestricted_groups=["team"])], "also unrestricted"),
        ([PORTAL.fields("a", denied_subjects=[1234])], "in quotes"),
        ([PORTAL.fields("a", jwks_url="http://127.0.0.1/keys")], "not an HTTPS URL"),
        ([PORTAL.fields("a", jwks_url=JWKS_URL, public_keys=[PORTAL.pem])], "one source of keys"),
        ([PORTAL.fields("a", public_keys=["secret"])], "not a public key"),
        ([PORTAL.fields("a", public_keys=[PORTAL.pem + STAFF.pem])], "several keys"),
        ([PORTAL.fields("a", public_keys=[PRIVATE_PEM])], r"private key \(not shown\)"),
    ],
)
def test_invalid_entries_are_explained(entries: list[object], expected: str) -> None:
    with pytest.raises(ConfigError, match=expected):
        parse_tokens({"principals": entries})


def test_editing_the_tokens_file_preserves_issuers(tmp_path: Path) -> None:
    path = tmp_path / "tokens.yaml"
    for entry in ENTRIES:
        tokens_file.add(path, entry)
    assert tokens_file.load(path) == ENTRIES
    assert tokens_file.remove(path, "portal") == 1
    assert tokens_file.load(path) == ENTRIES[1:]
