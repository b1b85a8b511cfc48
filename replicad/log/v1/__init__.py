"""Generated from proto/replicad/log/v1."""
