"""Make gRPC trust the system's CA store instead of the list in its wheel. Python imports this at startup."""

import os

_SYSTEM_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"

if os.access(_SYSTEM_BUNDLE, os.R_OK):
    os.environ.setdefault("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", _SYSTEM_BUNDLE)
