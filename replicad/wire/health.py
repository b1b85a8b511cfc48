"""Service names for gRPC health checks (https://grpc.io/docs/guides/health-checking/)."""

POSTS = "replicad.posts"  # SERVING if a post with the default write concern can commit
SYNC = "replicad.sync"  # SERVING if the node has caught up and is keeping up with new records
MASTER = "replicad.master"  # SERVING only on the master, and only while POSTS is SERVING
