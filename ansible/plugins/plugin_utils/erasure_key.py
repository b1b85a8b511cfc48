"""The erasure key on the controller, in the format of replicad/security/signing_key.py.

The playbooks do not require replicad on the controller, so this uses only the cryptography package, as Ansible does.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)

from ..module_utils.erasures import OLD_FILE, PUBLIC_KEY, order_digests, order_lines
from ..module_utils.shapes import Json
from . import fleet

KEY_FILE = "erasure.key"
ORDERS_FILE = "erasure.orders"
_ED25519 = b"\x01"


def _public_line(typed_key: bytes) -> str:
    key_id = sha256(b"erasure\n" + typed_key).hexdigest()[:8]
    return f"erasure+{key_id}+{b64encode(typed_key).decode()}"


def is_public_key(line: object) -> bool:
    """Return whether this is a public erasure key whose ID matches its data."""
    match = PUBLIC_KEY.fullmatch(str(line))
    return match is not None and _public_line(b64decode(match[1])) == line


def generate(path: Path) -> None:
    """Generate a key file, unless it exists. Its first line is the public key."""
    private = Ed25519PrivateKey.generate()
    line = _public_line(_ED25519 + private.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw))
    pem = private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    fleet.write_file(path, f"{line}\n{pem}", 0o600, replace=False)


def sign_old_orders(directory: Path, *, cluster: str, public_keys: list[str], key_text: str) -> Json:
    """Sign the fleet directory's orders from release 0.6, unless it has signed copies, and save them.

    ``key_text`` is the content of the key file, or "". modules/sign_orders.py describes the result.
    """
    old_text = fleet.plain_text(directory / OLD_FILE)
    lines = order_lines(old_text)
    saved_text = fleet.plain_text(directory / ORDERS_FILE)
    signed = _signed_copies(saved_text, {key.split("+")[1] for key in public_keys})
    if unsigned := [number for number, line in enumerate(lines) if line not in signed]:
        if not public_keys:
            return {"remedy": "Set replicad_erasure: true and run replicad.cluster.upgrade again"}
        if key_text.partition("\n")[0] not in public_keys:
            return {
                "remedy": f"{directory / KEY_FILE} is not available, so run `replicad-cli erase --orders"
                f" {directory / OLD_FILE} --signing-key KEY --file {directory / ORDERS_FILE}`. The next run of"
                " replicad.cluster.upgrade then removes the old files"
            }
        digests = order_digests(old_text)
        new = {lines[number]: _sign(lines[number], digests[number], cluster, key_text) for number in unsigned}
        text = "".join(f"{line}\n" for line in (*order_lines(saved_text), *new.values()))
        fleet.write_file(directory / ORDERS_FILE, text, 0o644, replace=True)
        signed |= new
    return {"changed": bool(unsigned), "orders": "".join(f"{signed[line]}\n" for line in lines)}


def _signed_copies(saved_text: str, key_ids: set[str]) -> dict[str, str]:
    """Map each order that names one of these keys as a signer to its saved form. The nodes verify the signatures."""
    copies = {}
    for saved in order_lines(saved_text):
        with suppress(ValueError, KeyError, TypeError):  # replicad-cli also skips an incomplete line
            fields = json.loads(saved)
            if any(signature.partition(":")[0] in key_ids for signature in fields["signatures"]):
                copies[fields["order"]] = saved
    return copies


def _sign(line: str, previous: str, cluster: str, key_text: str) -> str:
    """Return an order in the saved form of replicad/log/erasure.py, signed as in replicad/log/order_book.py."""
    private = cast("Ed25519PrivateKey", load_pem_private_key(key_text.encode(), password=None))
    signature = b64encode(private.sign(f"replicad erasure order v1\n{cluster}\n{line}".encode())).decode()
    key_id = key_text.split("+")[1]
    fields = {"order": line, "signatures": [f"{key_id}:{signature}"], "previous": previous}
    return json.dumps(fields, separators=(",", ":"))
