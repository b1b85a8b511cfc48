"""Print a copy of a certificate that is a year old and expires in ten days: expiring.py CA_KEY <CERTIFICATE."""

import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

old = x509.load_pem_x509_certificate(sys.stdin.buffer.read())
key = load_pem_private_key(Path(sys.argv[1]).read_bytes(), None)
now = datetime.now(UTC)
builder = x509.CertificateBuilder().issuer_name(old.issuer).subject_name(old.subject).public_key(old.public_key())
builder = builder.serial_number(old.serial_number)
builder = builder.not_valid_before(now - timedelta(days=365)).not_valid_after(now + timedelta(days=10))
for extension in old.extensions:
    builder = builder.add_extension(extension.value, extension.critical)
sys.stdout.buffer.write(builder.sign(key, old.signature_hash_algorithm).public_bytes(Encoding.PEM))
