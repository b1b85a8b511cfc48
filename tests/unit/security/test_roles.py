"""Tests for authorization: tokens file rules, token and certificate principals, and access denials."""

from __future__ import annotations

import contextlib
import re
from typing import Any

import pytest

from replicad.config.principals import TOKEN_PREFIX, Principal, parse_tokens, time_text
from replicad.config.role import Role
from replicad.config.sections import InvalidError
from replicad.errors import Forbidden
from replicad.security.roles import (
    ALL_ROLES,
    ANONYMOUS,
    INVALID_CREDENTIAL,
    NODES,
    LoginRejected,
    Principals,
    authorize,
    hash_of,
    new_token,
)
from replicad.wire import rpcs

HASHES = [hash_of(f"token {number}") for number in range(4)]


def entry(**changes: Any) -> dict[str, Any]:
    made = {"name": "shop", "roles": ["writer"], "hash": HASHES[0]} | changes
    return {key: value for key, value in made.items() if value is not None}


def faults(*entries: object) -> list[str]:
    with pytest.raises(InvalidError) as caught:
        parse_tokens({"principals": list(entries)}, nodes=["node-1"])
    return caught.value.faults


def test_a_valid_entry_is_parsed_with_all_fields() -> None:
    text = {"expires": "2027-01-31T12:00:00Z", "rate": 10, "rate_bytes": "1MiB"}
    [found] = parse_tokens({"principals": [entry(**text)]})
    assert found == Principal("shop", frozenset({Role.WRITER}), HASHES[0], "", 1801396800.0, 10, 1 << 20)
    assert parse_tokens({"principals": []}) == ()


@pytest.mark.parametrize("never", ["9999-12-31T23:59:59-05:00", "9999-12-31T23:59:59.999999Z"])
def test_an_expiry_at_the_end_of_the_calendar_can_be_shown(never: str) -> None:
    [found] = parse_tokens({"principals": [entry(expires=never)]})
    assert time_text(found.expires_at) == "9999-12-31T23:59:59Z"


FAULTS = {
    "no role": (entry(roles=[]), "principals[0].roles: invalid value: an empty list; specify a non-empty list"),
    "a role in plain text": (
        entry(roles="writer"),
        "principals[0].roles: invalid value: 'writer'; specify a non-empty list",
    ),
    "a role misspelt": (entry(roles=["writr"]), "did you mean writer?"),
    "a token": (
        entry(hash=f"{TOKEN_PREFIX}secret"),
        "principals[0].hash: expected a hash but found a token (not shown)",
    ),
    "a token as a key": (entry(token="secret"), "principals[0].token: a token (not shown) must not be in this file"),
    "half a hash": (entry(hash="sha256:12"), "must be sha256: followed by 64 lowercase hex digits"),
    "neither": (entry(hash=None), "principals[0]: entry has neither a hash nor a certificate"),
    "both": (entry(certificate="shop.example"), "principals[0]: entry has both a hash and a certificate"),
    "a certificate as node": (entry(hash=None, certificate="x", roles=["node"]), "remove the role"),
    "a node's certificate": (entry(hash=None, certificate="node-1"), "is the name of a node in the config"),
    "a node's name": (entry(name="node-1"), "principals[0].name: node-1 is the name of a node in the config"),
    "the shared token's name": (entry(name="token"), "the name token is reserved"),
    "anonymous": (entry(name="anonymous"), "the name anonymous is reserved"),
    "a time": (entry(expires="soon"), "principals[0].expires: must be a time, not 'soon'"),
    "a rate": (entry(rate=0), "principals[0].rate: 0 is out of range; use a whole number from 1"),
    "another key": (entry(role=["writer"]), "principals[0].role: no such key; did you mean roles?"),
}


@pytest.mark.parametrize("name", FAULTS)
def test_an_invalid_entry_is_reported_with_a_remedy(name: str) -> None:
    wrong, part = FAULTS[name]
    [line] = faults(wrong)
    assert part in line
    assert "; " in line
    assert "secret" not in line


def test_all_errors_are_reported_together() -> None:
    assert len(faults(entry(roles=["boss"], hash="x"), 5, entry(name="A", hash=HASHES[1]))) == 4


def test_tokens_are_unique_and_a_name_has_one_rate() -> None:
    assert "is the same as principals[0].hash" in faults(entry(), entry(name="other"))[0]
    assert "set the same value for both" in faults(entry(rate=1), entry(rate=2, hash=HASHES[1]))[0]
    assert len(faults(entry(burst="1m", unrestrained=True), entry(hash=HASHES[1]))) == 2
    same = [entry(rate=1), entry(rate=1, hash=HASHES[1], roles=["reader"])]
    assert len(parse_tokens({"principals": same})) == 2


def test_a_token_has_a_prefix_and_256_bits_and_is_unique() -> None:
    tokens = {new_token() for _ in range(100)}
    assert len(tokens) == 100
    assert all(re.fullmatch(r"rpcd_[A-Za-z0-9_-]{43}", token) for token in tokens)


def index_of(*principals: Principal, **more: Any) -> Principals:
    return Principals(principals, nodes=["node-1"], **more)


SHOP = Principal("shop", frozenset({Role.WRITER}), hash=hash_of("t"), expires_at=1000.0)
CERTIFIED = Principal("billing", frozenset({Role.READER}), certificate="billing.example")


def test_only_an_exact_token_matches() -> None:
    found = index_of(SHOP)
    assert found.by_token("t") == SHOP
    assert [found.by_token(token) for token in ("", "T", "t ", "tt", SHOP.hash)] == [None] * 5


def test_the_shared_token_has_all_roles_unless_the_file_says_otherwise() -> None:
    shared = index_of(shared_token="s" * 20).by_token("s" * 20)
    assert shared is not None
    assert (shared.name, shared.roles) == ("token", ALL_ROLES)
    narrow = Principal("nodes", frozenset({Role.NODE}), hash=hash_of("s" * 20))
    assert index_of(narrow, shared_token="s" * 20).by_token("s" * 20) == narrow


def test_a_node_certificate_takes_precedence_over_other_credentials() -> None:
    found = index_of(CERTIFIED).by_certificate(["billing.example", "node-1"])
    assert found is not None
    assert (found.name, found.roles) == ("node-1", frozenset({Role.NODE}))
    assert index_of(CERTIFIED).by_certificate(["billing.example"]) == CERTIFIED
    assert index_of(CERTIFIED).by_certificate(["other.example"]) is None


def test_expired_and_missing_credentials_get_the_same_rejection() -> None:
    with pytest.raises(LoginRejected) as caught:
        authorize(SHOP, (Role.WRITER,), now_s=1000.0, secure=False)
    assert (caught.value.message, caught.value.reason, caught.value.principal) == (
        INVALID_CREDENTIAL,
        "expired",
        "shop",
    )
    authorize(SHOP, (Role.WRITER,), now_s=999.9, secure=False)
    assert LoginRejected("missing").message == caught.value.message


def test_missing_role_is_named_and_tokens_never_grant_node_role_over_tls() -> None:
    with pytest.raises(Forbidden, match="shop does not have the reader role"):
        authorize(SHOP, (Role.READER,), now_s=0.0, secure=False)
    node = Principal("nodes", frozenset({Role.NODE}), hash=HASHES[0])
    authorize(node, NODES, now_s=0.0, secure=False)
    with pytest.raises(Forbidden, match="certificate"):
        authorize(node, NODES, now_s=0.0, secure=True)


def methods_of(role: Role) -> set[str]:
    """Return the methods that the role may call, without those that everyone may."""
    principal = Principal("operator", frozenset({role}), hash=HASHES[0])
    may = set()
    for rpc in rpcs.ALL:
        with contextlib.suppress(Forbidden):
            authorize(principal, rpc.roles or tuple(Role), now_s=0.0, secure=False)
            may.add(rpc.path.rpartition("/")[2])
    return may - {"Check", "Watch", "ServerReflectionInfo"}


def test_a_monitor_may_only_read_status_checkpoints_and_positions() -> None:
    assert methods_of(Role.MONITOR) == {"Status", "Checkpoint", "Policy", "Principal", "ListConsumers"}


def test_an_admin_may_read_status_but_no_records() -> None:
    changes = {"Promote", "Switchover", "AddConsumer", "ResetConsumer", "RemoveConsumer", "CommitConsumer"}
    assert methods_of(Role.ADMIN) == methods_of(Role.MONITOR) | changes
    with pytest.raises(Forbidden, match="shop does not have the reader or admin role, which"):
        authorize(SHOP, (Role.READER, Role.ADMIN), now_s=0.0, secure=False)


def test_an_admitted_caller_is_rechecked_against_the_current_principals() -> None:
    index_of(SHOP).recheck(SHOP, (Role.WRITER,), now_s=0.0, secure=False)
    with pytest.raises(LoginRejected) as caught:
        index_of().recheck(SHOP, (Role.WRITER,), now_s=0.0, secure=False)
    assert caught.value.reason == "revoked"
    with pytest.raises(Forbidden):
        index_of(Principal("shop", frozenset({Role.READER}), hash=SHOP.hash)).recheck(
            SHOP, (Role.WRITER,), now_s=0.0, secure=False
        )
    index_of(is_open=True).recheck(ANONYMOUS, (Role.WRITER,), now_s=0.0, secure=False)
    with pytest.raises(LoginRejected):
        index_of().recheck(ANONYMOUS, (Role.WRITER,), now_s=0.0, secure=False)


def test_access_without_principals_is_open_only_if_configured() -> None:
    assert not index_of().is_open
    assert index_of(is_open=True).is_open
    assert not index_of(is_open=True, shared_token="s" * 20).is_open
