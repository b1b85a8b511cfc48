"""``replicad-gateway``: an HTTP/JSON front end for the public gRPC service (docs/internals/adr/0034).

A request flows through connections.py (TLS and connection limits), api.py (endpoints), limits.py and logins.py
(per-token limits and authentication), cluster.py (RPCs and retries) and responses.py. Log shipper requests are handled
by ingest.py, parsed by :mod:`replicad.ingest` and posted by delivery.py. The API is documented in openapi.yaml.
"""
