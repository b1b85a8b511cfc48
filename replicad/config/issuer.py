"""The ``jwt`` section of a tokens file entry: a trusted issuer of signed tokens (docs/operate/signed-tokens.md)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Annotated, Any

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_public_key

from replicad.config.sections import Draft, Fault, Path
from replicad.config.values import BadValue, Duration, Key, StreamList, Text, has_private_key, is_http_url, shown
from replicad.log.streams import Streams
from replicad.text.units import DAY_S

MAX_TRIED_KEYS = 4  # per token, which bounds the cost of a forged one
MAX_CLAIM_BYTES = 255  # OpenID Connect's limit for `sub`
RSA_BITS = range(2048, 4096 + 1)

_RSA_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
_CURVE_ALGORITHMS = {"secp256r1": ("ES256",), "secp384r1": ("ES384",), "secp521r1": ("ES512",)}


def algorithms_of(key: object) -> tuple[str, ...]:
    """Return the JWS algorithms that fit a public key. There are none for a weak, symmetric or private key."""
    if isinstance(key, rsa.RSAPublicKey) and key.key_size in RSA_BITS:
        return _RSA_ALGORITHMS if key.public_numbers().e < 1 << 32 else ()  # a huge exponent is slow to verify
    if isinstance(key, ec.EllipticCurvePublicKey):
        return _CURVE_ALGORITHMS.get(key.curve.name, ())
    if isinstance(key, ed25519.Ed25519PublicKey):
        return ("EdDSA", "Ed25519")  # RFC 9864 introduced the second name
    return ()


class PublicKeys(Key):
    """A list of public keys in PEM format, normalized and sorted when read."""

    def read(self, value: object) -> tuple[str, ...]:
        if not isinstance(value, list | tuple) or not 1 <= len(value) <= MAX_TRIED_KEYS:
            raise BadValue(f"invalid value: {shown(value)}", f"use {self.form()}")
        return tuple(sorted({_normalized_pem(item, number) for number, item in enumerate(value, start=1)}))

    def form(self) -> str:
        return f"a list of 1 to {MAX_TRIED_KEYS} public keys in PEM format"


def _normalized_pem(value: object, number: int) -> str:
    remedy = "use the output of `openssl pkey -in KEY -pubout`"
    if has_private_key(value):
        raise BadValue(f"key number {number} is a private key (not shown)", f"create a new key, and {remedy}")
    if str(value).count("-----BEGIN") > 1:  # the parser would silently ignore the others
        raise BadValue(f"entry number {number} contains several keys", "make each key a list item of its own")
    try:
        key = load_pem_public_key(str(value).encode())
    except (ValueError, UnsupportedAlgorithm) as exc:
        raise BadValue(f"key number {number} is not a public key in PEM format", remedy) from exc
    if not algorithms_of(key):
        kinds = f"Ed25519, ECDSA with P-256, P-384 or P-521, or RSA with {RSA_BITS[0]} to {RSA_BITS[-1]} bits"
        raise BadValue(f"key number {number} has an unsupported type or size", f"use {kinds}")
    return key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()


class HttpsUrl(Text):
    """An HTTPS URL."""

    def read(self, value: object) -> str:
        url = super().read(value)
        if not (url.startswith("https://") and is_http_url(url)):
            raise BadValue(f"{shown(url)} is not an HTTPS URL", "copy jwks_uri from the provider's discovery document")
        return url

    def form(self) -> str:
        return "an https URL"


class AbsolutePath(Text):
    """An absolute path."""

    def read(self, value: object) -> str:
        path = super().read(value)
        if not (path.startswith("/") and path.isprintable()):
            raise BadValue(f"{shown(path)} is not an absolute path", "start it with /")
        return path

    def form(self) -> str:
        return "an absolute path"


class Claim(Text):
    """A claim's name or value, which is compared exactly."""

    def read(self, value: object) -> str:
        text = super().read(value)
        if not text.isprintable() or len(text.encode()) > MAX_CLAIM_BYTES:
            raise BadValue(f"invalid value: {shown(text)}", f"use printable text of at most {MAX_CLAIM_BYTES} bytes")
        return text

    def form(self) -> str:
        return "a string"


class Claims(Key):
    """A list of claim values, sorted and deduplicated when read."""

    def read(self, value: object) -> tuple[str, ...]:
        if not isinstance(value, list | tuple):
            raise BadValue(f"must be a list, not {shown(value)}", "put the values in brackets")
        return tuple(sorted({Claim("").read(item) for item in value}))

    def show(self, value: Any) -> str:
        return f"[{', '.join(value)}]"

    def form(self) -> str:
        return "a list of strings"


class GroupStreams(Key):
    """A mapping of group names to streams, read as sorted pairs."""

    def read(self, value: object) -> tuple[tuple[str, Streams], ...]:
        if not isinstance(value, Mapping) or not value:
            raise BadValue(f"invalid value: {shown(value)}", "map groups to streams, as in {billing-team: [billing]}")
        pairs = {}
        for group, streams in value.items():
            if not isinstance(streams, list | tuple) or not streams:
                remedy = "list its streams, such as [billing], or remove the group"
                raise BadValue(f"the group {shown(group)} has no list of streams", remedy)
            pairs[Claim("").read(group)] = StreamList("").read(streams)
        return tuple(sorted(pairs.items()))

    def show(self, value: Any) -> str:
        return "{" + ", ".join(f"{group}: [{streams}]" for group, streams in value) + "}"

    def form(self) -> str:
        return "a mapping of group names to lists of streams"


@dataclass(frozen=True, slots=True)
class Issuer:
    """An issuer whose tokens an entry accepts. Exactly one of ``public_keys`` and ``jwks_url`` is set."""

    issuer: Annotated[str, Claim("The required `iss` claim.")]
    audience: Annotated[str, Claim("The required `aud` claim. Use a different one for each cluster.")]
    public_keys: Annotated[tuple[str, ...], PublicKeys("The issuer's keys. Set either these or jwks_url.")] = ()
    jwks_url: Annotated[str, HttpsUrl("Where the issuer publishes its keys. Set either this or public_keys.")] = ""
    ca_file: Annotated[str, AbsolutePath("The CA bundle for jwks_url. Default: the system's.")] = ""
    groups: Annotated[
        tuple[tuple[str, Streams], ...], GroupStreams("The streams that each group's members can read.")
    ] = ()
    unrestricted_groups: Annotated[tuple[str, ...], Claims("The groups whose members can read all records.")] = ()
    groups_claim: Annotated[
        str, Claim("The claim that lists a person's groups, or its path, such as realm_access.roles.")
    ] = "groups"
    display_claim: Annotated[str, Claim("The claim that read records show next to the subject.")] = "email"
    max_lifetime_s: Annotated[
        float, Duration("Tokens that expire later than this from now are rejected.", at_least=60, at_most=30 * DAY_S)
    ] = DAY_S
    denied_subjects: Annotated[
        tuple[str, ...], Claims("The subjects whose tokens are rejected, as SUB, ENTRY#SUB or the display claim.")
    ] = ()

    @property
    def maps_groups(self) -> bool:
        """Whether a token's streams follow from its groups, rather than from its ``streams`` claim."""
        return bool(self.groups or self.unrestricted_groups)

    @property
    def fields(self) -> dict[str, Any]:
        """The section as it would be written in the tokens file, without empty keys."""
        fields = {
            "issuer": self.issuer,
            "audience": self.audience,
            "public_keys": list(self.public_keys),
            "jwks_url": self.jwks_url,
            "ca_file": self.ca_file,
            "groups": {group: list(streams.patterns) for group, streams in self.groups},
            "unrestricted_groups": list(self.unrestricted_groups),
            "groups_claim": self.groups_claim,
            "display_claim": self.display_claim,
            "max_lifetime": Duration("", at_most=0).show(self.max_lifetime_s),
            "denied_subjects": list(self.denied_subjects),
        }
        return {key: value for key, value in fields.items() if value}


def check_issuer(entry: Draft, path: Path) -> Iterator[Fault]:
    """Check an entry that has a ``jwt`` section. Checks that depend on an invalid value are skipped."""
    jwt = entry["jwt"]
    if "roles" in entry and entry["roles"] != {"reader"}:
        yield Fault((*path, "roles"), "signed tokens can only read", "use roles: [reader]")
    for key in ("rate", "rate_bytes", "burst_s", "unrestrained", "intermittent", "former_names"):
        if entry.get(key):
            yield Fault((*path, key.removesuffix("_s")), "key has no effect on signed tokens", "remove it")
    if "public_keys" in jwt and "jwks_url" in jwt:
        if bool(jwt["public_keys"]) == bool(jwt["jwks_url"]):
            yield Fault((*path, "jwt"), "section must have one source of keys", "set either public_keys or jwks_url")
        elif jwt["public_keys"] and jwt.get("ca_file"):
            yield Fault((*path, "jwt", "ca_file"), "key has no effect without jwks_url", "remove it")
    if "groups" not in jwt or "unrestricted_groups" not in jwt or "streams" not in entry:
        return
    maps_groups = bool(jwt["groups"] or jwt["unrestricted_groups"])
    if maps_groups and entry["streams"].is_limited:
        yield Fault((*path, "streams"), "cannot be combined with groups", "list the streams in jwt.groups instead")
    if not maps_groups and not entry["streams"].is_limited:
        remedy = 'set streams to the most that a token may claim, such as ["tenant.*"], or set jwt.groups'
        yield Fault(path, "entry does not say which streams its tokens can read", remedy)
    for group, _ in jwt["groups"]:
        if group in jwt["unrestricted_groups"]:
            yield Fault((*path, "jwt", "groups"), f"{shown(group)} is also unrestricted", "list it only once")
