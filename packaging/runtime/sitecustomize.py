"""Configure the bundled libraries. Python imports this at startup."""

import ctypes
import os
import sys

_SYSTEM_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
_SQLITE_CONFIG_SERIALIZED = 3

# Make gRPC trust the system's CA store instead of the list in its wheel.
if os.access(_SYSTEM_BUNDLE, os.R_OK):
    os.environ.setdefault("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", _SYSTEM_BUNDLE)

# Unlike most builds, this SQLite does not lock each connection by default, but the garbage collector can close a cursor
# from any thread. The mode must be selected before sqlite3 is imported; see https://sqlite.org/threadsafe.html.
ctypes.CDLL(f"{sys.base_prefix}/lib/libsqlite3.so.0").sqlite3_config(_SQLITE_CONFIG_SERIALIZED)
