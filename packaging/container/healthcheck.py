#!/usr/bin/python3 -I
"""Exit with status 0 if the gRPC health service reports this container's node as live: healthcheck.py [CONFIG]."""

import sys
import time
from pathlib import Path

import grpc
from grpc_health.v1 import health_pb2 as pb

from replicad.config.file import load_config
from replicad.security.certificates import handshake_bundle

config = load_config(*(sys.argv[1:] or ["/etc/replicad.yaml"]), signs=False, dials=False)
options = [("grpc.enable_http_proxy", 0), ("grpc.ssl_target_name_override", config.node)]
if config.tls:
    credentials = grpc.ssl_channel_credentials(handshake_bundle(Path(config.tls.ca).read_bytes(), now_s=time.time()))
    channel = grpc.secure_channel(config.listen, credentials, options)
else:
    channel = grpc.insecure_channel(config.listen, options)
check = channel.unary_unary("/grpc.health.v1.Health/Check", response_deserializer=pb.HealthCheckResponse.FromString)
try:
    status = check(b"", timeout=5).status
except grpc.RpcError as exc:
    sys.exit(f"{config.listen}: {exc.details()}")
print(pb.HealthCheckResponse.ServingStatus.Name(status))
sys.exit(status != pb.HealthCheckResponse.SERVING)
