"""Fuzz targets for text input: config files, keys, environment variables, CLI arguments and standard input."""

from __future__ import annotations

import asyncio
import hashlib
import json
import socket
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from typing import Any

import click
import yaml
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from replicad.address import is_loopback, join_address, split_address
from replicad.admin import bundle
from replicad.cli import lines, options
from replicad.client.lines.reading import read_lines
from replicad.client.read.counting import parse_every
from replicad.config import model, values
from replicad.config.diff import plan
from replicad.config.file import load_config
from replicad.config.values import BadValue
from replicad.errors import BadRequest, ConfigError, KeyFileError, OperatorError
from replicad.log.public_key import parse_vkey
from replicad.query.addresses import parse_address, parse_network
from replicad.query.conditions import leaves_of
from replicad.query.line_defaults import LineDefaults
from replicad.query.text import pattern_test
from replicad.query.times import YEAR_10000_MS
from replicad.rules.file import load_rules
from replicad.security import fernet_keys, signing_key, tokens_file
from replicad.security.id_key import load_id_key
from replicad.text.units import parse_period, period_text
from tests.fuzz.registry import Target
from tests.fuzz.scratch import scratch
from tests.fuzz.targets.signed_tokens import ISSUER, STAFF_FIELDS
from tests.support.builders import signer
from tests.support.queries import checked_parse, event_with
from tests.support.texts import check_prefilter, checked_accepts

_LINE_CHARS = 5000  # maximum error length: the longest config value plus the message about it


def _text(data: bytes) -> str:
    """Decode ``data`` the way Python decodes environment variables and arguments, preserving invalid UTF-8."""
    return data.decode("utf-8", "surrogateescape")


def _mapping() -> dict[str, Any]:
    nodes = [
        {"name": name, "address": f"127.0.0.1:{5000 + at}", "public_key": signer(name).verifier.line}
        for at, name in enumerate(("n1", "n2", "n3"))
    ]
    return {
        "cluster": "test",
        "node": "n1",
        "role": "master",
        "listen": "127.0.0.1:5000",
        "data_dir": "data",
        "key": "key",
        "nodes": nodes,
        "write_concern": {"default": 2, "timeout": "5s"},
        "limits": {"payload": "1MiB", "sockets": 100},
        "timeouts": {"heartbeat": "500ms", "suspect": 2},
        "log": {"level": "info"},
        "reflection": False,
    }


def _queries() -> list[bytes]:
    return [
        b'verb:(delete OR a:b) -user.name:system:* NOT "a \\" b" ann* *a\\ b*\n{"verb": ["delete", {"a": null}]}',
        b'value:="A" value:=a?* value:/^a\\/ (b|c)/ /b+/ a?c value:10.1.2.3 2026-12-01\nabc',
        b"value:[-1.5 TO 4e2] OR value:(>1 <=5) OR _exists_:value\n1.7e9",
        b"value:<=2026-12-01 @event_time:>2026-12-01T12:00:00.5+01:00 @time:2026-12-01\n01/Dec/2026:13:00:00 +0100",
        b"value:10.0.0.0/8 value:2001:db8::1 fe80::/10 @id:x @unparsed:true\n[::ffff:10.1.2.3]:22",
    ]


def query(data: bytes) -> None:
    """Parse the first line as a query, and match it against the rest as a payload, header value and event time."""
    line, _, rest = data.partition(b"\n")
    value = rest.decode(errors="replace")
    event = event_with(rest, headers={"value": value, "event_time": value})
    for leaf in leaves_of(checked_parse(line.decode(errors="replace"))):
        leaf.matches(event)


_FORMAT_PARSERS = (
    "query.formats.access.parse_access",
    "query.formats.accounts.parse_account",
    "query.formats.auditd.parse_auditd",
    "query.formats.auditd.parse_journal_audit",
    "query.formats.auditd.parse_forwarded_audit",
    "query.formats.aws.parse_aws",
    "query.formats.cef.parse_cef",
    "query.formats.headers.parse_header",
    "query.formats.json_objects.parse_json",
    "query.formats.layers.parse_layers",
    "query.formats.logfmt.parse_logfmt",
    "query.formats.pam.parse_pam",
    "query.formats.pam.parse_su",
    "query.formats.sshd.parse_sshd",
    "query.formats.sudo.parse_sudo",
    "query.formats.web_errors.parse_web_error",
    "query.escapes.decode_backslashes",
)


def _log_lines() -> list[bytes]:
    return [
        b"Feb 29 09:30:00 h sshd[7]: Failed password for invalid user a from ::1 port 1 ssh2",
        b"<38>2025-03-14T09:30:00+01:00 h sudo: a : denied ; PWD=/ ; USER=root ; ENV=A=b ; COMMAND=id",
        b'<38>1 - h su - - [a b="\\]"] FAILED SU (to root) a on none',
        b"Mar 14 09:30:00 h su: pam_unix(su:auth): authentication failure; logname= uid=0 euid=0 tty= ruser= rhost=a",
        b"Mar 14 09:30:00 h useradd[7]: new user: name=a, UID=7, GID=7, home=/a, shell=/bin/sh, from=none",
        b"Mar 14 09:30:00 h gpasswd[7]: members of group a set by root to b,c",
        b"type=EXECVE msg=audit(1741944600.100:7): a0=6120 key=610162 msg='a0=\"b\"'\x1dUID=a",
        b'::1 - a [14/Mar/2025:09:30:00 +0000] "GET /?\\xff HTTP/1.1" 200 5 "-" "a"',
        b"CEF:0|a\\|b|c|1|7|d|5|rt=Mar 14 2025 09:30:00 event.action=a\\=b",
        b'2025-03-14T09:30:00Z stdout F {"a":[{"b":1},[{"c":2},{"b":3}]],"log":"a=1"}',
        b"[2025/03/14 09:30:00 UTC] a=\"\\ud800\", b='c', @author=d (e)",
        b"Mar 14 09:30:00 h sshd: Accepted publickey for a from ::1 port 1 ssh2: RSA a:b ID c (serial 1) CA RSA a:c",
        b'{"syslogtag":"sshd[7]:","msg":"message repeated 2 times: [ User a from ::1 not allowed because b]"}',
        b"Mar 14 09:30:00 h audit[7]: USER_LOGIN pid=1 msg='res=failed'#035UID=a",
        b'::2, ::1 - - [2025-03-14T09:30:00Z] "GET /" 200 5 "-" "a" "::3, ::4"',
        b'2025/03/14 09:30:00 [error] 7#7: *1 user "a": password mismatch, client: ::1, server: a',
        b"[core:error] [pid 7] [client ::1:80] AH01618: user a not found: /",
        b"x IN= OUT=a LEN=1 LEN=2",
        b"Fri Mar 14 09:30:00 PM Europe/Berlin 2025 a=b",
        b'h2 2025-03-14T09:30:00Z app/a/1 ::1:80 - -1 -1 -1 403 - 1 2 "GET http://a:80/ HTTP/2.0" "a" - - - "b" 0',
        b"5e" * 32 + b' a [14/Mar/2025:09:30:00 +0000] ::1 a 7 REST.GET.OBJECT k "GET /k" 200 - 1 1 1 1 "-" "a" - b -',
    ]


def log_line(data: bytes) -> None:
    """Extract fields from a line, alone and in journal entries. It must not alter its envelope or forge an event."""
    message = data.decode(errors="replace")
    forged = {"MESSAGE": message, "_UID": "1000", "_COMM": "sshd"}
    audit = {"MESSAGE": message, "_TRANSPORT": "audit"}
    for payload in (data, forged, audit):
        event = event_with(payload, headers={"user.name": "header"})
        assert event.fields["@author"] == ("shop",)
        assert event.values("@format") == ("json",) or event.values("user.name") == ("header",)
        assert 0 <= event.time_ms("@event_time") < YEAR_10000_MS
        assert list(event.combinations(["a.b", "a.c"]))
        for name, texts in event.fields.items():
            assert len(set(texts)) == len(texts) > 0
            "".join([name, *texts]).encode()  # a lone surrogate could be neither indexed nor sent
        if payload is forged:
            assert event.values("_UID") == ("1000",)
            assert event.fields.keys().isdisjoint(["@program", "event.action", "event.id", "USER", "type"])


def stated_time(data: bytes) -> None:
    """Date a line with arbitrary time zone and year headers, which any writer can set."""
    zone, year, line, *_ = (*data.decode(errors="replace").split("|", 2), "", "")
    event = event_with(line.encode(), headers={"event_timezone": zone, "event_year": year})
    assert 0 <= event.time_ms("@event_time") < YEAR_10000_MS
    assert LineDefaults(year="2025").next_headers(line.encode()) == {"event_year": "2025"}


def _bundles() -> list[bytes]:
    config = yaml.safe_dump(_mapping() | {"data_dir": f"/{bundle.DATA}"}).encode()
    return [bundle.encode_bundle(dict.fromkeys(bundle.FILES, b"x") | {bundle.CONFIG: config}).partition(b"\n")[2]]


def bundle_body(data: bytes) -> None:
    """Fuzz a bundle that has a valid checksum. If it is accepted, it must contain only known files."""
    found = bundle.parse_bundle(b"%s %s\n%s" % (bundle.MAGIC, hashlib.sha256(data).hexdigest().encode(), data))
    assert found.files.keys() <= bundle.FILES.keys()


def text_search(data: bytes) -> None:
    """Search for the first line in the remaining bytes. Neither the index nor the prefilter may exclude a match."""
    line, _, payload = data.partition(b"\n")
    text = _text(line[:4096])
    assert parse_address(text) is None or parse_network(text) is None
    try:
        test = pattern_test(text.split("*"))
    except ValueError:
        return
    checked_accepts(test, payload)


def prefilter(data: bytes) -> None:
    """The prefilter must pass a line for each of its words and values, alone and in nested envelopes."""
    line = data.decode(errors="replace")
    entry = json.dumps({"__CURSOR": "s", "_COMM": "sshd", "_UID": "0", "MESSAGE": line}, ensure_ascii=False)
    for payload in (data, entry.encode(), json.dumps({"log": entry}, ensure_ascii=False).encode()):
        check_prefilter(payload, {})
    check_prefilter(data, {"program": "login(pam_unix)"})


def _text_searches() -> list[bytes]:
    payload = r"10.1.2.3.22 [2001:db8::1] li%40example.org \u00dcber#011\x22删除 &#65; cmd=6C73202F \033[1m"
    texts = ("10.0.0.0/8", "2001:db8::1", "li@example.org", "über 删*", "*ls /*")
    return [f"{text}\n{payload}".encode() for text in texts]


def config_file(data: bytes) -> None:
    """Check that a config file either loads completely or produces readable one-line errors."""
    path = scratch() / "config.model.yaml"
    path.write_bytes(data)
    try:
        loaded = load_config(path, env={})
    except ConfigError as exc:
        _check_faults(exc.faults)
        raise
    assert plan(loaded, loaded).config == loaded
    assert loaded.this_node in loaded.nodes


def rules_file(data: bytes) -> None:
    """Check a rules file like :func:`config_file`, and check that its definitions can be recorded."""
    path = scratch() / "rules.yaml"
    path.write_bytes(data)
    try:
        loaded = load_rules(path)
    except ConfigError as exc:
        _check_faults(exc.faults)
        raise
    assert json.loads(json.dumps(loaded.definitions)) == loaded.definitions


def _rules() -> list[bytes]:
    return [
        b"notify: [A]\nrules:\n  a: {query: 'b:c', stream: d, by: [e], sum: f, above: 2, within: 10m, quiet: 1h}\n",
        b"rules:\n  a: {by: b, new: 30d, show: [c]}\n  d: {silent: 2h, severity: info}\n",
        b"rules: {a: {query: b, review: daily}}",
    ]


def _check_faults(faults: list[str]) -> None:
    assert faults
    for fault in faults:
        assert len(fault.splitlines()) == 1, fault
        assert len(fault) <= _LINE_CHARS
        fault.encode()


def tokens_files(data: bytes) -> None:
    """Check a tokens file like :func:`config_file`, and check that every accepted entry can be removed."""
    path = scratch() / "tokens.yaml"
    path.write_bytes(data)
    path.chmod(0o600)
    try:
        entries = tokens_file.load(path)
    except ConfigError as exc:
        _check_faults(exc.faults)
        raise
    for name in {entry.name for entry in entries}:
        tokens_file.remove(path, name)
    assert tokens_file.load(path) == ()


def environment(data: bytes) -> None:
    """Fuzz three environment variables, one per input line."""
    parts = _text(data).split("\n")
    env = dict(zip(("PORT", "MACHINE_ID", "AUTH_TOKEN"), parts, strict=False))
    taken = model.parse(_mapping(), env=env)
    assert taken.node in {node.name for node in taken.nodes}
    taken.auth_token.encode("ascii")
    assert split_address(taken.listen) is not None


_KINDS = (
    values.Name(""),
    values.PathText(""),
    values.Address(""),
    values.PublicKey(""),
    values.Choice("", words=("text", "json")),
    values.Quorum("", highest=3),
    values.Count("", at_most=1000),
    values.Size("", at_most=1 << 30),
    values.Duration("", at_least=0.001, at_most=3600),
    values.Boolean(""),
)


def config_values(data: bytes) -> None:
    """Check that config values round-trip. The first byte selects the type and whether the input is an integer."""
    kind, text = _KINDS[data[0] % len(_KINDS)], _text(data[1:])
    value: object = text
    if data[0] & 0x80:
        value = int(text)
    try:
        read = kind.read(value)
    except BadValue as bad:
        f"{bad.wrong} {bad.remedy}".encode()
        raise ValueError(bad.wrong) from bad
    if isinstance(kind, values.Size | values.Duration):
        again = kind.read(kind.show(read))
        assert abs(float(again) - float(read)) < 1e-6
    if isinstance(kind, values.Address):
        split = split_address(text)
        assert split is not None
        assert split_address(join_address(*split)) == split
        is_loopback(split[0])


def vkey(data: bytes) -> None:
    verifier = parse_vkey(_text(data))
    again = parse_vkey(verifier.line)
    assert (again, again.key_id) == (verifier, verifier.key_id)
    assert not verifier.verify(bytes(64), b"x")


def key_file(data: bytes) -> None:
    path = scratch() / "node.key"
    path.write_bytes(data)
    path.chmod(0o600)
    loaded = signing_key.load_signer(path, "n1", env={})
    assert loaded.verifier.verify(loaded.sign(b"x"), b"x")


def id_key_file(data: bytes) -> None:
    path = scratch() / "id.key"
    path.write_bytes(data)
    path.chmod(0o600)
    assert load_id_key(path).secret.hex().encode() == data.strip()


def fernet_key_texts(data: bytes) -> None:
    """Check that keys accepted from the environment are also accepted from a file, one per line."""
    found = fernet_keys.from_text(_text(data), "FERNET_KEY")
    path = scratch() / "fernet.keys"
    path.write_text("\n".join(found))
    path.chmod(0o600)
    assert fernet_keys.from_file(path, env={}) == found


_OPTIONS: tuple[Callable[[str], object], ...] = (
    options.duration,
    options.size,
    options.offset,
    options.timestamp,
    options.write_concern,
)


def cli_options(data: bytes) -> None:
    """Fuzz the option parsers. The first byte selects the option type."""
    if not data:
        return
    kind, text = _OPTIONS[data[0] % len(_OPTIONS)], _text(data[1:])
    value = kind(text)
    value = value.timestamp() if isinstance(value, datetime) else value
    assert isinstance(value, str) or (isinstance(value, int | float) and 0 <= value < 1 << 63)


def cli_first_id(data: bytes) -> None:
    ids = lines.counting_ids(_text(data)).of_lines(1, [b""] * 3)
    assert len(set(ids)) == 3
    assert all(lines.counting_ids(each).first == each for each in ids)


def cli_lines(data: bytes) -> None:
    """Check that line splitting does not depend on the chunk size, which the first byte selects."""
    step, text = (data[0] % 64 + 1, data[1:]) if data else (1, b"")
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours, theirs:
        theirs.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)

        async def read() -> list[bytes]:
            writing = asyncio.create_task(write())
            found = [line async for part in read_lines(ours.fileno()) for line in part]
            await writing
            return found

        async def write() -> None:
            theirs.setblocking(False)
            for at in range(0, len(text), step):
                await asyncio.get_running_loop().sock_sendall(theirs, text[at : at + step])
            theirs.shutdown(socket.SHUT_WR)

        found = asyncio.run(read())
    assert found == text.removesuffix(b"\n").split(b"\n") if text else not found


# --- seed inputs --------------------------------------------------------------------------------------------------


def _configs() -> Iterable[bytes]:
    mapping = _mapping()
    yield yaml.safe_dump(mapping, sort_keys=False).encode()
    yield yaml.safe_dump(mapping, default_flow_style=True).encode()


def _tokens() -> Iterable[bytes]:
    entry = {"name": "app", "roles": ["writer", "reader"], "hash": "sha256:" + "0f" * 32, "rate": 100}
    other = {"name": "b", "roles": ["reader"], "certificate": "b.example", "expires": "2031-01-01T00:00:00Z"}
    yield yaml.safe_dump({"principals": [entry, other]}, sort_keys=False).encode()
    yield yaml.safe_dump({"principals": [ISSUER.fields("tenant.*"), STAFF_FIELDS]}).encode()
    yield b"# none yet\nprincipals: []\n"


def _values() -> Iterable[bytes]:
    values: Mapping[int, str] = dict(
        enumerate(("node-1", "/a/b", "[::1]:50052", signer("n1").verifier.line, "json", "majority", "17", "1MiB"))
    )
    for kind, value in values.items():
        yield bytes((kind,)) + value.encode()
    yield b"\x082.5s"
    yield bytes((0x80 + 2,)) + b"12"  # an integer value; which type the first byte selects does not matter
    yield b"\x02localhost:1"
    yield b"\x02127.0.0.1:65535"


def _options() -> Iterable[bytes]:
    values = ("500ms", "64MiB", "9223372036854775807", "2026-01-31T12:00:00Z", "majority", "k=v")
    for kind, value in enumerate(values):
        yield bytes((kind,)) + value.encode()


def _key_files() -> Iterable[bytes]:
    private = Ed25519PrivateKey.from_private_bytes(bytes(32))
    yield private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    yield private.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())


def every(data: bytes) -> None:
    periods = parse_every(data.decode(errors="surrogateescape"))
    start_ms = periods.start_at(1 << 41)
    assert periods.start_at(start_ms) == start_ms <= 1 << 41


def period(data: bytes) -> None:
    seconds = parse_period(data.decode(errors="surrogateescape"))
    assert seconds < 1 or parse_period(period_text(seconds)) <= seconds


TARGETS = (
    Target("text.every", every, (BadRequest,), ("client.read.counting.parse_every",), lambda: [b"3mo", b"2w", b"1y"]),
    Target("text.period", period, (ValueError,), ("text.units.parse_period",), lambda: [b"7y", b"1.5h", b"400d"]),
    Target(
        "text.config_file",
        config_file,
        (ConfigError,),
        ("config.file.load_config", "text.units.parse_size", "text.units.parse_duration"),
        _configs,
    ),
    Target("text.rules_file", rules_file, (ConfigError,), ("rules.file.load_rules",), _rules),
    Target(
        "text.tokens_file",
        tokens_files,
        (ConfigError,),
        (
            "security.tokens_file.load",
            "config.principals.parse_tokens",
            "config.file.parse_yaml",
            "text.units.parse_time",
        ),
        _tokens,
    ),
    Target(
        "text.environment",
        environment,
        (ConfigError,),
        ("config.model.parse", "config.rules.read_environment"),
        lambda: [b"50060\nn2\na-token-of-some-length"],
    ),
    Target("text.config_values", config_values, (ValueError, IndexError), ("address.split_address",), _values),
    Target(
        "text.vkey",
        vkey,
        (KeyFileError,),
        ("log.public_key.parse_vkey",),
        lambda: [signer("n1").verifier.line.encode()],
    ),
    Target(
        "text.search",
        text_search,
        (),
        ("query.addresses.parse_address", "query.addresses.parse_network"),
        _text_searches,
    ),
    Target("text.query", query, (BadRequest,), ("query.parser.parse_query",), _queries),
    Target("text.prefilter", prefilter, (), (), _log_lines),
    Target("text.log_line", log_line, (), _FORMAT_PARSERS, _log_lines),
    Target(
        "text.stated_time",
        stated_time,
        (),
        ("text.zones.parse_zone", "text.zones.parse_year"),
        lambda: [b"America/New_York|2025|Nov  2 01:30:00 h a: b", b'-05:00||{"ts":"9999-12-31 23:59:60"}'],
    ),
    Target("text.bundle", bundle_body, (OperatorError,), ("admin.bundle.parse_bundle",), _bundles),
    Target("text.id_key", id_key_file, (KeyFileError,), ("security.id_key.load_id_key",), lambda: [b"0f" * 32]),
    Target("text.key_file", key_file, (KeyFileError,), ("security.signing_key.load_signer",), _key_files),
    Target(
        "text.fernet_keys",
        fernet_key_texts,
        (KeyFileError,),
        ("security.fernet_keys.from_text", "files.read_with_stat"),
        lambda: [b",".join([b"A" * 43 + b"=", b"B" * 42 + b"A="])],
    ),
    Target("text.cli_options", cli_options, (click.UsageError,), ("text.units.parse_filter_time",), _options),
    Target(
        "text.cli_first_id",
        cli_first_id,
        (click.UsageError,),
        (),
        lambda: [b"018f2d3c-0000-7000-8000-ffffffffffff"],
    ),
    Target(
        "text.cli_lines",
        cli_lines,
        (),
        ("client.lines.reading.read_lines", "client.lines.reading.read_chunks"),
        lambda: [b"\x07one\ntwo\n\nthree", b"\x00a\n", b"\x3f\n\n"],
    ),
)
