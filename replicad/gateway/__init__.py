"""``replicad-gateway``: HTTP and JSON in front of the public gRPC service (docs/understand/adr/0034).

A request passes connections.py (TLS and limits), api.py (the endpoints), limits.py and logins.py (the caller's token)
and cluster.py (calls and retries); responses.py sends the answer. ingest.py has the endpoints for log shippers,
sources/ the parsers of their formats, and delivery.py posts their events. openapi.yaml describes the endpoints.
"""
