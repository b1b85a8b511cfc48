"""The messages of the public gRPC API, generated from proto/replicad/v1/log.proto."""
